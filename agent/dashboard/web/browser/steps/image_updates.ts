import { dirname } from "node:path";
import { ctl, deploy, writeFile } from "../cluster.ts";
import type { Steps } from "../dashboard.ts";

const IMAGE = "cluster/news-web:1";
const NEWS = `services:
  web:
    image: ${IMAGE}
    init: true
    x-shoal-image-update: notify
    deploy: {update_config: {monitor: 2s}}
`;

async function push(command: string) {
  const file = writeFile("news-web/Dockerfile", `FROM busybox\nCMD ${command}\n`);
  await ctl("build", "-t", IMAGE, dirname(file));
  await ctl("push", IMAGE);
}

export const steps: Steps = {
  "a new image is found and applied": async (ui) => {
    await push("sleep 3600");
    await deploy("news", NEWS);
    await ui.visit("/stacks/news");
    await ui.sees("Up to date");
    await push("sleep 7200");
    await ui.button("Check images").click();
    await ui.button("Update image").click();
    await ui.capture("image-update-dialog");
    await ui.confirm("Update");
    await ui.sees("Up to date");
  },
  "a broken image is rolled back": async (ui) => {
    await push("false");
    await ui.visit("/services/news_web");
    await ui.button("Check images").click();
    await ui.button("Update image").click();
    await ui.confirm("Update");
    await ui.button("Retry image").waitFor();
    await ui.capture("image-update-rejected");
    await ui.visit("/images");
    await ui.sees("The update failed and was rolled back");
    await ui.capture("image-updates");
    await ctl("stack", "rm", "news");
  },
};
