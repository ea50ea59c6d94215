// Starts the console.

import "@fontsource-variable/inter/wght.css";
import "@fontsource-variable/jetbrains-mono/wght.css";
import "./styles/theme.css";
import "./styles/controls.css";
import "./styles/content.css";
import { render } from "preact";
import { followCluster } from "./api/cluster";
import { startSession } from "./api/session";
import { App } from "./shell/App";
import { report } from "./ui/toast";

startSession((error) => void report(() => Promise.reject(error)));
followCluster();
render(<App />, document.getElementById("app")!);
