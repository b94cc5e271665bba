// Turns the text of a search box into the pattern that the nodes apply. See LogOptions.grep.

const MAX_PATTERN_BYTES = 1024;
const ANY_COLOR_CODES = String.raw`(?:\x1b\[[\d;]*m)*`;

function escapeCharacter(character: string): string {
  if (/[\\.+*?()|[\]{}^$]/.test(character)) return `\\${character}`;
  // The nodes ignore the case of ASCII letters only.
  const forms = new Set([character, character.toLowerCase(), character.toUpperCase()]);
  return character > "\x7f" && forms.size > 1 ? `(?:${[...forms].join("|")})` : character;
}

/**
 * Returns a pattern that matches `text` in any case. The nodes search lines with their color codes,
 * so the pattern allows those between words, unless that makes it too long.
 */
export function literalPattern(text: string): string {
  if (!text) return "";
  const tokens = text.match(/[\p{L}\p{N}]+|./gsu) ?? [];
  const escaped = tokens.map((token) => [...token].map(escapeCharacter).join(""));
  const tolerant = `(?i)${escaped.join(ANY_COLOR_CODES)}`;
  const fits = new TextEncoder().encode(tolerant).length <= MAX_PATTERN_BYTES;
  return fits ? tolerant : `(?i)${escaped.join("")}`;
}

/** Returns the range of the first match of a pattern, unless the browser lacks the pattern's syntax. */
export function findMatch(text: string, pattern: string): [start: number, end: number] | undefined {
  const source = pattern.replace(/^\(\?i\)/, "");
  try {
    const match = new RegExp(source, source === pattern ? "" : "i").exec(text);
    return match?.[0] ? [match.index, match.index + match[0].length] : undefined;
  } catch {
    return undefined;
  }
}
