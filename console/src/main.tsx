import "./styles/base.css";
import "./styles/components.css";
import "./styles/shell.css";
import { render } from "preact";
import { followAddress } from "./lib/route";
import { followTheme } from "./lib/theme";
import { App } from "./shell/App";

followTheme();
followAddress();
render(<App />, document.getElementById("app") ?? document.body);
