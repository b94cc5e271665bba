// Changes a YAML file by replacing source ranges, so that all other bytes stay as they are.
//
// Each pass parses the text, finds the first difference from the wanted value and makes one small
// edit. The last pass finds no difference, which proves that the result means what was asked for.

import {
  type Document,
  isAlias,
  isCollection,
  isMap,
  isPair,
  isScalar,
  isSeq,
  type ParsedNode,
  visit,
  type YAMLMap,
  type YAMLSeq,
} from "yaml";
import { formatInline, formatLines, isBlock } from "./yamlFormat";
import {
  type Entry,
  entriesOf,
  firstDifference,
  getIn,
  isMapping,
  isSame,
  MERGE_KEY,
  type Path,
  parseYaml,
  RESET_TAG,
  readYaml,
  resolve,
  setIn,
  toValue,
  type Value,
} from "./yamlValue";

const MAX_PASSES = 200;

type Collection = YAMLMap.Parsed | YAMLSeq.Parsed;

/**
 * Sets the value at `path`, or removes it if `value` is undefined. If `shared`, an aliased value
 * changes at its anchor, for all of its users. Otherwise no other path changes its value.
 */
export function editYaml(source: string, path: Path, value: Value, shared = false): string {
  const bom = source.match(/^\uFEFF/)?.[0] ?? "";
  let text = source.slice(bom.length);
  const original = readYaml(text);
  for (let pass = 0; pass < MAX_PASSES; pass++) {
    const document = parseYaml(text);
    const current = toValue(document.contents);
    const wanted = setIn(shared ? current : original, path, value);
    if (isSame(current, wanted)) return bom + text;
    if (!document.contents) break;
    text = new Pass(text, document, shared).change(document.contents, wanted);
  }
  throw new Error(`A form cannot change ${path.join(".")} in this file. Use the editor.`);
}

/** One edit of a parsed text. The editing methods return the new text. */
class Pass {
  readonly newline: string;
  /** One level of the file's indentation. */
  readonly indent: string;

  constructor(
    readonly text: string,
    readonly document: Document,
    readonly shared: boolean,
  ) {
    this.newline = text.includes("\r\n") ? "\r\n" : "\n";
    this.indent = text.match(/^ +(?=[^\s#])/m)?.[0] ?? "  ";
  }

  change(source: ParsedNode, wanted: Value): string {
    const node = (this.shared && resolve(source)) || source;
    if (node.tag === RESET_TAG) {
      const tag = this.text.lastIndexOf(RESET_TAG, node.range[0]);
      return this.splice(tag, tag + RESET_TAG.length, "!override");
    }
    const current = toValue(node);
    const key = firstDifference(current, wanted) ?? "";
    if (isMap(node) && isMapping(wanted)) return this.changeEntry(node, key, getIn(wanted, [key]));
    if (isSeq(node) && Array.isArray(wanted)) return this.changeItem(node, Number(key), wanted);
    if (isAlias(node) && isMapping(current) && isMapping(wanted)) {
      const merge = `${MERGE_KEY}: *${node.source}`;
      return this.replace(node, `{${merge} }`, [merge]);
    }
    if (Array.isArray(wanted) && isSame(current, wanted[0])) return this.wrapInList(node);
    const lines = isBlock(wanted) ? formatLines(wanted, this.indent) : undefined;
    return this.replace(node, this.formatLike(node, wanted), lines);
  }

  changeEntry(map: YAMLMap.Parsed, key: string, wanted: Value): string {
    const found = entriesOf(map).get(key);
    const old = found?.entry.value;
    if (found && (found.owner === map || this.shared)) {
      if (old && wanted !== undefined) return this.change(old, wanted);
      return this.remove(found.owner, found.owner.items.indexOf(found.entry));
    }
    const label = formatInline(key, map.flow);
    if (wanted === undefined) return this.append(map, `${label}: ${RESET_TAG} null`);
    // Merge keys are shallow. Repeating the alias lets the next pass extend it instead of copying it.
    const anchor = isAlias(old) ? old.source : old?.anchor;
    if (anchor) return this.append(map, `${label}: *${anchor}`);
    return this.append(
      map,
      `${label}: ${formatInline(wanted, true)}`,
      formatLines({ [key]: wanted }, this.indent),
    );
  }

  changeItem(list: YAMLSeq.Parsed, index: number, wanted: Value[]): string {
    if (list.items.length > wanted.length) return this.remove(list, index);
    const [item, value] = [list.items[index], wanted[index]];
    if (item) return this.change(item, value);
    return this.append(list, formatInline(value, true), formatLines([value], this.indent));
  }

  /** Formats a value with the quotes of the node that it replaces. */
  formatLike(node: ParsedNode, value: Value): string {
    if (isScalar(node) && typeof value === "string") {
      if (node.type === "QUOTE_DOUBLE") return JSON.stringify(value);
      if (node.type === "QUOTE_SINGLE" && !/\p{Cc}/u.test(value))
        return `'${value.replaceAll("'", "''")}'`;
    }
    return formatInline(value, this.parentOf(node)?.flow);
  }

  /** Replaces a node with `lines` where block style is possible, and otherwise with `inline`. */
  replace(node: ParsedNode, inline: string, lines?: string[]): string {
    const [parent, start, end] = [this.parentOf(node), node.range[0], this.endOf(node)];
    const trimmedStart = this.text.slice(0, start).trimEnd().length;
    const hasOwnLine = trimmedStart < this.lineStart(start);
    if (!lines || !parent || parent.flow) {
      const keyLine = this.text.slice(this.lineStart(trimmedStart), trimmedStart);
      if (start === end) return this.splice(trimmedStart, trimmedStart, ` ${inline}`);
      if (hasOwnLine && /^[^#]*:$/.test(keyLine))
        return this.splice(trimmedStart, end, ` ${inline}`);
      return this.splice(start, end, inline);
    }
    if (hasOwnLine || isSeq(parent))
      return this.splice(start, end, this.block(lines, this.column(start)).trimStart());
    const comment = this.text.slice(start === end ? trimmedStart : end, this.lineEnd(end));
    const block = this.block(lines, this.column(parent.range[0]) + this.indent.length);
    return this.splice(trimmedStart, this.lineEnd(end), comment + block);
  }

  wrapInList(node: ParsedNode): string {
    const [start, end] = [node.range[0], this.endOf(node)];
    const source = this.text.slice(start, end);
    const item = `- ${source.replace(/\n(?=.)/g, "\n  ")}`;
    return this.replace(node, `[${source}]`, [item]);
  }

  append(collection: Collection, inline: string, lines = [inline]): string {
    const last = collection.items.at(-1);
    const start = collection.range[0];
    if (!last) return this.splice(start + 1, start + 1, inline);
    const end = this.endOf(last);
    if (collection.flow) return this.splice(end, end, `, ${inline}`);
    return this.splice(this.lineEnd(end), this.lineEnd(end), this.block(lines, this.column(start)));
  }

  remove(collection: Collection, index: number): string {
    const [previous, item, next] = [-1, 0, 1].map((offset) => collection.items[index + offset]);
    if (!item) return this.text;
    const startOf = (node: Entry | ParsedNode) => (isPair(node) ? node.key : node).range[0];
    const [start, end] = [startOf(item), this.endOf(item)];
    if (collection.flow) {
      const comma = this.text.slice(end).match(/^\s*, */)?.[0].length ?? 0;
      return this.splice(previous && !comma ? this.endOf(previous) : start, end + comma, "");
    }
    // The first key of a list item shares its line with the dash.
    if (isPair(item) && this.text.slice(this.lineStart(start), start).trim())
      return this.splice(start, next ? startOf(next) : end, "");
    const from = this.lineStart(isPair(item) ? start : this.text.lastIndexOf("-", start - 1));
    return this.splice(from, this.text.indexOf("\n", end) + 1 || this.text.length, "");
  }

  parentOf(node: ParsedNode): Collection | undefined {
    let parent: unknown;
    visit(this.document, (_, visited, ancestors) => {
      if (visited === node) parent = ancestors.findLast(isCollection);
    });
    return parent as Collection | undefined;
  }

  /** Returns where an item ends, without the comments and blank lines that follow it. */
  endOf(item: Entry | ParsedNode): number {
    if (isPair(item)) return this.endOf(item.value ?? item.key);
    const last = isCollection(item) && !item.flow && item.items.at(-1);
    if (last) return this.endOf(last);
    const [start, end] = item.range;
    return start + this.text.slice(start, end).trimEnd().length;
  }

  block(lines: string[], column: number): string {
    return lines.map((line) => this.newline + " ".repeat(column) + line).join("");
  }

  lineStart(offset: number): number {
    return this.text.slice(0, offset).lastIndexOf("\n") + 1;
  }

  lineEnd(offset: number): number {
    return offset + this.text.slice(offset).search(/\r?\n|$/);
  }

  column(offset: number): number {
    return offset - this.lineStart(offset);
  }

  splice(from: number, to: number, insert: string): string {
    return this.text.slice(0, from) + insert + this.text.slice(to);
  }
}
