// The stacks in the screenshots. Every image is busybox under another name.

import { get } from "node:https";
import { createToken, ctl, deploy, disableAcme, setting, writeFile } from "./cluster.ts";

const REQUEST_INTERVAL_MS = 400;
const IMAGES = [
  "shop/web:2.4",
  "shop/web:2.5",
  "shop/api:1.9",
  "shop/db:17",
  "shop/cache:7",
  "tools:3",
];

export const shop = (version: string) => `x-defaults: &defaults
  init: true
  command: sleep 86400

services:
  web:
    <<: *defaults
    image: shop/web:${version}
    command: sh -c "echo ok >index.html; exec httpd -f -vv"
    ports: ["8080:80"]
    depends_on: [api, cache]
    x-shoal-ingress: [{host: shop.example.com, port: 80, tls: internal}]
    deploy: {replicas: 9, update_config: {parallelism: 0}}
  api:
    <<: *defaults
    image: shop/api:1.9
    command: sh -c "while sleep $$((RANDOM % 9 + 1)); do wget -qO- web; done"
    environment: {DATABASE_HOST: db}
    depends_on: [db, cache]
    configs: [settings]
    deploy: {replicas: 6, resources: {limits: {memory: 256M}}}
  cache:
    <<: *defaults
    image: shop/cache:7
  db:
    <<: *defaults
    image: shop/db:17
    volumes: ["data:/data"]
    secrets: [db-password]

volumes:
  data:
    x-shoal-backup:
      schedule: "30 3 * * *"
      keep: {daily: 7, weekly: 4}
      stop: false
      repository: ${setting("TEST_DIR")}/backups
      password_secret: db-password
configs:
  settings: {content: "currency = EUR"}
secrets:
  db-password: {file: ./password.txt}
`;

const MONITORING = `services:
  exporter: {image: "tools:3", init: true, command: sleep 86400, deploy: {mode: global}}
  setup: {image: "tools:3", command: "true", deploy: {mode: replicated-job}}
`;

const BILLING = `services:
  worker: {image: "tools:3", init: true, command: sleep 86400, deploy: {replicas: 6}}
  mailer:
    image: tools:3
    command: [sh, -c, "echo starting; echo 'cannot connect to smtp:25' >&2; exit 1"]
    deploy: {replicas: 1}
    x-shoal-ingress: mail.example.com:80
`;

/** A stack whose migration runs until it is canceled. */
export const LEDGER = `services:
  migrate: {image: "tools:3", init: true, command: sleep 86400}
  web:
    image: tools:3
    init: true
    command: sleep 86400
    depends_on: {migrate: {condition: service_completed_successfully}}
`;

/** Sends a request through the ingress, so that the route has traffic to show. */
function visitShop() {
  const { hostname } = new URL(setting("TEST_URL"));
  const request = { hostname, headers: { host: "shop.example.com" }, rejectUnauthorized: false };
  get(request, (response) => response.resume()).on("error", console.error);
}

export async function deployShowcase() {
  await disableAcme();
  for (const image of IMAGES) await ctl("image", "tag", "busybox", image);
  writeFile("shop/password.txt", "example");
  await deploy("monitoring", MONITORING);
  await deploy("shop", shop("2.4"));
  await deploy("billing", BILLING, "--detach");
  await deploy("shop", shop("2.5"));
  setInterval(visitShop, REQUEST_INTERVAL_MS).unref();
  await ctl("volume", "backup", "shop_data");
  await createToken("ci", "deployer", "--stack", "shop", "--expires", "30d");
}
