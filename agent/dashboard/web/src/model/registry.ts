const DOCKER_HUB_ALIASES = ["index.docker.io", "registry-1.docker.io"];

/** Returns the host of a registry's address or URL, as image names have it. */
export function registryHost(address: string): string {
  const [host = ""] = address
    .trim()
    .replace(/^\w+:\/\//, "")
    .split("/");
  // The API takes an empty host for Docker Hub, which would get the password.
  if (!/^\S+$/.test(host)) throw new Error("Enter the registry's host, such as docker.io");
  return DOCKER_HUB_ALIASES.includes(host) ? "docker.io" : host;
}
