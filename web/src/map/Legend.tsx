// Explains the colours of a map.

import { count } from "../lib/format";
import { SILENT, UNUSABLE, type Scale } from "./readings";

export function Swatch({ scale, index }: { scale: Scale; index: number }) {
  const kind = index === SILENT ? "silent" : index === UNUSABLE ? "unusable" : "";
  return <span class={`swatch ${kind}`} style={{ "--fill": scale.classes[index]?.color }} />;
}

const ENGLISH = {
  unusable: "Unusable",
  noValue: "no value",
  silent: "Silent",
  sites: (sites: number) => count(sites, "site"),
};

interface LegendProps {
  scale: Scale;
  classes: Int8Array;
  silence?: string;
  words?: typeof ENGLISH;
}

/** Has an entry for silent sites if `silence` describes them, and one for sites without a usable value if there are any. */
export function Legend({ scale, classes, silence, words = ENGLISH }: LegendProps) {
  const entries = scale.classes.map(({ label, range }, index) => ({ label, range, index }));
  if (classes.includes(UNUSABLE)) entries.push({ label: words.unusable, range: words.noValue, index: UNUSABLE });
  if (silence) entries.push({ label: words.silent, range: silence, index: SILENT });
  return (
    <div class="legend-frame">
      <ul class={scale.label ? "legend index" : "legend"} aria-label={scale.title}>
        {entries.map(({ label, range, index }) => (
          <li
            key={index}
            class={index < 0 ? "unrated" : undefined}
            style={{ borderColor: scale.classes[index]?.color }}
          >
            <span class="truncate" title={label}>
              {index < 0 && <Swatch scale={scale} index={index} />}
              {scale.classes[index]?.shortLabel ?? label}
            </span>
            <span class="note">
              <span>{range}</span>{" "}
              <span class="count">{words.sites(classes.filter((other) => other === index).length)}</span>
            </span>
          </li>
        ))}
      </ul>
    </div>
  );
}
