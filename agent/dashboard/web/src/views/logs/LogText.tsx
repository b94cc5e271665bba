import { parseColors } from "@/model/ansi";
import { type LogLine, shortenLine } from "@/model/logs";

/** Shows a line in its colors, and highlights the first match, which may span several colors. */
export function LogText({ line, search }: { line: LogLine; search: string }) {
  const plain = shortenLine(line.text, search);
  const parts = line.colored ? parseColors(line.colored) : [{ text: plain, style: {} }];
  const match = search ? plain.toLowerCase().indexOf(search.toLowerCase()) : -1;
  let offset = 0;
  return (
    <span class="log-text">
      {parts.map(({ text, style }) => {
        const start = Math.max(match - offset, 0);
        const end = match < 0 ? 0 : Math.max(match + search.length - offset, 0);
        const marked = text.slice(start, end);
        offset += text.length;
        return (
          <span key={offset} style={style}>
            {text.slice(0, start)}
            {marked && <mark>{marked}</mark>}
            {text.slice(end)}
          </span>
        );
      })}
    </span>
  );
}
