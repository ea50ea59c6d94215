// Chooses the language: that of `?lang=`, else the visitor's last choice, else the browser's.

import { stored } from "../lib/stored";
import { language, LANGUAGES, locale, negotiate, texts } from "./language";

const chosen = stored("language", "");

export function applyLanguage() {
  const linked = new URLSearchParams(location.search).get("lang") ?? "";
  locale.value = negotiate([linked, chosen.value], navigator.languages);
  document.documentElement.lang = language.value;
}

function choose(code: string) {
  chosen.value = code;
  const address = new URL(location.href);
  address.searchParams.delete("lang");
  history.replaceState(history.state, "", address);
  applyLanguage();
}

export function LanguageSelect() {
  return (
    <select
      aria-label={texts().language.choose}
      translate={false}
      value={language.value}
      onChange={(event) => choose(event.currentTarget.value)}
    >
      {Object.entries(LANGUAGES).map(([code, file]) => (
        <option key={code} value={code} lang={code}>
          {file.language.name}
        </option>
      ))}
    </select>
  );
}
