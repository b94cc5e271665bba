import { render } from "preact";
import { logInFromUrl } from "@/api/session";
import { App } from "@/shell/App";

addEventListener("hashchange", logInFromUrl);
logInFromUrl().then(() => render(<App />, document.body));
