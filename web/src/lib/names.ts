// Derives the identifiers that the node needs from the names that people type.

/** The name of a device has at most 32 characters. This leaves room for a number. */
const STEM_LENGTH_MAX = 27;

/** Returns an identifier such as `elm_street` that is not `taken`. `noun` starts it if no Latin letter does. */
export function identifierFor(name: string, noun: string, taken: string[]): string {
  const plain = name
    .normalize("NFKD")
    .replace(/[\p{M}'’]/gu, "")
    .toLowerCase()
    .replaceAll("ß", "ss");
  const words: string[] = plain.match(/[a-z0-9]+/g) ?? [];
  if (!/^[a-z]/.test(words[0] ?? "")) words.unshift(noun);
  const stem = words.join("_").slice(0, STEM_LENGTH_MAX);
  const used = new Set(taken.map((other) => other.toLowerCase().replaceAll("-", "_")));
  let identifier = stem;
  for (let number = 2; used.has(identifier); number++) identifier = `${stem}_${number}`;
  return identifier;
}

export function isSameName(a: string, b: string): boolean {
  return a.trim().toLowerCase() === b.trim().toLowerCase();
}
