import {
  acceptCompletion,
  autocompletion,
  type CompletionContext,
  type CompletionResult,
} from "@codemirror/autocomplete";
import { defaultKeymap, history, historyKeymap, indentWithTab } from "@codemirror/commands";
import { yaml } from "@codemirror/lang-yaml";
import { HighlightStyle, syntaxHighlighting } from "@codemirror/language";
import { type Diagnostic, lintGutter, lintKeymap, setDiagnostics } from "@codemirror/lint";
import { EditorState, type Text, Transaction } from "@codemirror/state";
import { EditorView, keymap, lineNumbers, placeholder } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { DiagnosticSeverity, type ProjectDiagnostic } from "@/generated";
import { suggest } from "@/model/source/completion";

const HIGHLIGHT_STYLE = HighlightStyle.define([
  { tag: tags.propertyName, color: "var(--accent)" },
  { tag: tags.string, color: "var(--green)" },
  { tag: [tags.labelName, tags.typeName], color: "var(--violet)" },
  { tag: [tags.comment, tags.punctuation], color: "var(--text-muted)" },
]);

const EDITING = [
  history(),
  lintGutter(),
  placeholder("Paste or type the file's contents"),
  keymap.of([...defaultKeymap, ...historyKeymap, ...lintKeymap, indentWithTab]),
];

function completeCompose(context: CompletionContext): CompletionResult | null {
  const { state, pos, explicit } = context;
  const from = context.matchBefore(/[\w-]*/)?.from ?? pos;
  if (!explicit && !/^\w/.test(state.sliceDoc(from, pos))) return null;
  return {
    from,
    options: suggest(state.sliceDoc(0, from), state.sliceDoc(pos)),
    validFor: /^[\w-]+$/,
  };
}

const COMPLETION = [
  autocompletion({ override: [completeCompose], icons: false }),
  keymap.of([{ key: "Tab", run: acceptCompletion }]),
];

/** Converts a diagnostic to a mark on the word at its position. */
function toMark(text: Text, { line, column, severity, message }: ProjectDiagnostic): Diagnostic {
  const row = text.line(Math.min(Math.max(line, 1), text.lines));
  // Columns count code points, and the editor counts UTF-16 units.
  const offset = [...row.text].slice(0, Math.max(column - 1, 0)).join("").length;
  const from = row.from + offset;
  return {
    from,
    to: from + row.text.slice(offset).search(/:?(\s|$)/),
    severity: severity === DiagnosticSeverity.ERROR ? "error" : "warning",
    message,
  };
}

interface EditorProps {
  label: string;
  text: string;
  diagnostics?: ProjectDiagnostic[];
  /** Whether to complete compose keys and values. */
  isCompose?: boolean;
  /** Without this callback, the editor is read-only. */
  onChange?: (text: string) => void;
}

export function Editor({ label, text, diagnostics, isCompose, onChange }: EditorProps) {
  const container = useRef<HTMLDivElement>(null);
  const latestOnChange = useRef(onChange);
  latestOnChange.current = (edited) =>
    onChange?.(text.includes("\r\n") ? edited.replaceAll("\n", "\r\n") : edited);

  const [view] = useState(
    () =>
      new EditorView({
        doc: text,
        extensions: [
          isCompose ? COMPLETION : [],
          onChange ? EDITING : EditorState.readOnly.of(true),
          lineNumbers(),
          yaml(),
          syntaxHighlighting(HIGHLIGHT_STYLE),
          EditorView.contentAttributes.of({ "aria-label": label, tabindex: "0" }),
          EditorView.updateListener.of(({ transactions, state }) => {
            const edited = transactions.some(
              (change) => change.docChanged && !change.annotation(Transaction.remote),
            );
            if (edited) latestOnChange.current?.(state.doc.toString());
          }),
        ],
      }),
  );

  useLayoutEffect(() => {
    container.current?.append(view.dom);
    return () => view.destroy();
  }, [view]);

  useLayoutEffect(() => {
    if (view.state.doc.eq(view.state.toText(text))) return;
    view.dispatch({
      changes: { from: 0, to: view.state.doc.length, insert: text },
      annotations: Transaction.remote.of(true),
    });
  }, [view, text]);

  useEffect(() => {
    const marks = diagnostics?.map((diagnostic) => toMark(view.state.doc, diagnostic));
    view.dispatch(setDiagnostics(view.state, marks ?? []));
  }, [view, diagnostics]);

  return <div class="editor" ref={container} data-readonly={!onChange} />;
}
