import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { pipeline } from "node:stream";

/** Starts a TCP relay to `target`, with which a test can cut the browser's connections. */
export async function startRelay(target: URL) {
  const clients = new Set<Socket>();
  let online = true;
  const server = createServer({ noDelay: true }, (client) => {
    if (!online) return client.destroy();
    clients.add(client);
    const upstream = connect({ host: target.hostname, port: Number(target.port), noDelay: true });
    pipeline(client, upstream, client, () => clients.delete(client));
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");

  return {
    url: `https://127.0.0.1:${(server.address() as AddressInfo).port}`,
    disconnect() {
      online = false;
      for (const client of clients) client.destroy();
    },
    reconnect() {
      online = true;
    },
  };
}
