import { timestampMs } from "@bufbuild/protobuf/wkt";
import { type ComponentChildren, type ComponentType, toChildArray, type VNode } from "preact";
import { nameOf } from "@/model/objects";
import type { SortKey } from "@/model/sorting";
import { cluster } from "@/state/cluster";
import { Badge, Tags } from "./Badge";
import { Message, NodeLink, ServiceLinks, Time } from "./text";

function is<P>(element: unknown, type: ComponentType<P>): element is VNode<P> {
  return (element as VNode).type === type;
}

function childKey(child: unknown): SortKey {
  if (typeof child !== "object") return child as SortKey;
  if (is(child, Badge)) return child.props.label;
  if (is(child, Message)) return child.props.text;
  if (is(child, NodeLink)) return nameOf(cluster.nodes.get(child.props.id));
  if (is(child, ServiceLinks)) return child.props.names.join();
  if (is(child, Tags)) return child.props.values.join();
  if (is(child, Time)) return child.props.value && timestampMs(child.props.value);
  return contentKey((child as VNode).props?.children);
}

/** Returns the first text, number or time in a table cell, without rendering the cell. */
export function contentKey(content: ComponentChildren): SortKey {
  return toChildArray(content)
    .map(childKey)
    .find((key) => key !== undefined && key !== "");
}
