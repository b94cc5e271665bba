import { parseColors } from "@/model/ansi";
import { type LogLine, shortenLine, WHOLE_LINE } from "@/model/logs";
import { openDialog } from "@/ui/Dialog";
import { WholeLine } from "./WholeLine";

interface Props {
  line: LogLine;
  /** The text to highlight. */
  search: string;
  /** The pattern that the nodes have searched for. */
  pattern: string;
}

/** Shows a line in its colors, and highlights the first match, which may span several colors. */
export function LogText({ line, search, pattern }: Props) {
  const plain = shortenLine(line.text, search);
  const parts = line.colored ? parseColors(line.colored) : [{ text: plain, style: {} }];
  const match = search ? plain.toLowerCase().indexOf(search.toLowerCase()) : -1;
  let offset = 0;
  const showWhole = () => openDialog(<WholeLine text={line.text} pattern={pattern} />);
  return (
    <span class="log-text">
      {plain !== line.text && (
        <button type="button" class="log-more" onClick={showWhole}>
          {WHOLE_LINE}
        </button>
      )}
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
