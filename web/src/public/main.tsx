// Starts the page of a published table. It uses the visitor's own fonts, and nothing of the console's API.

import "../styles/theme.css";
import "../styles/controls.css";
import "../styles/content.css";
import { render } from "preact";
import { applyLanguage } from "./LanguageSelect";
import { PreviewPage, PublicPage } from "./PublicPage";
import { replaceElementsWhenTextChanges } from "./translator";
import "./public.css";
import "./embed.css";

applyLanguage();
replaceElementsWhenTextChanges();
render(location.pathname === "/preview" ? <PreviewPage /> : <PublicPage />, document.getElementById("app")!);
