import { render } from "preact";
import { redeemLoginLink } from "@/api/session";
import { App } from "@/shell/App";

addEventListener("hashchange", redeemLoginLink);
redeemLoginLink().then(() => render(<App />, document.body));
