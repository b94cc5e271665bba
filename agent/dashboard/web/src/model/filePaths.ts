// Paths within a volume. File names need not be UTF-8, so URLs have them percent-encoded by byte.

export function encodeName(name: Uint8Array): string {
  const percent = (byte: string) => `%${byte.charCodeAt(0).toString(16).padStart(2, "0")}`;
  return String.fromCharCode(...name).replace(/[^\w.-]/g, percent);
}

export function decodePath(path: string): Uint8Array {
  const bytes = path.replace(/%([0-9a-f]{2})/gi, (_, hex) =>
    String.fromCharCode(Number.parseInt(hex, 16)),
  );
  return Uint8Array.from(bytes, (byte) => byte.charCodeAt(0));
}

/** Returns a name without the characters that could hide or reverse its extension. */
export function displayName(name: Uint8Array): string {
  return new TextDecoder().decode(name).replace(/[\p{Cc}\p{Bidi_Control}]/gu, "\ufffd");
}
