import Anser from "anser";

export interface StyledText {
  text: string;
  style: Record<string, string | undefined>;
}

/**
 * Splits a line at its color codes. Text is lightened and backgrounds are dimmed, so that every
 * combination is readable on the dark console.
 */
export function parseColors(line: string): StyledText[] {
  return Anser.ansiToJson(line, { remove_empty: true }).map(({ content, fg, bg, decorations }) => ({
    text: content,
    style: {
      color: fg && !bg ? `color-mix(in srgb, rgb(${fg}) 46%, white)` : undefined,
      background: bg ? `rgba(${bg}, 0.3)` : undefined,
      fontWeight: decorations?.includes("bold") ? "bold" : undefined,
      fontStyle: decorations?.includes("italic") ? "italic" : undefined,
      textDecoration: decorations?.includes("underline") ? "underline" : undefined,
    },
  }));
}
