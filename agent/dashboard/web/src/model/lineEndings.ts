/** Returns the text of a text area, which has only LF, with the line endings of its `original`. */
export function withLineEndingsOf(original: string, edited: string): string {
  const toLf = (text: string) => text.replace(/\r\n?/g, "\n");
  if (toLf(edited) === toLf(original)) return original;
  return original.includes("\r\n") ? toLf(edited).replaceAll("\n", "\r\n") : edited;
}
