import { computed, type ReadonlySignal, signal } from "@preact/signals";
import { sortedBy } from "@/model/objects";

/** The objects of one kind, by ID. Components see changes only after `publish`. */
export class Collection<T> {
  readonly #draft = new Map<string, T>();
  readonly #published = signal<ReadonlyMap<string, T>>(new Map());
  readonly #list: ReadonlySignal<T[]>;
  readonly #name?: (item: T) => string;
  #changed = false;

  /** If `name` is given, `list` is sorted by it. */
  constructor(name?: (item: T) => string) {
    this.#name = name;
    this.#list = computed(() => {
      const items = this.#published.value.values();
      return name ? sortedBy(items, name) : [...items];
    });
  }

  get list(): readonly T[] {
    return this.#list.value;
  }

  get(id: string): T | undefined {
    return this.#published.value.get(id);
  }

  named(name: string): T | undefined {
    return this.list.find((item) => this.#name?.(item) === name);
  }

  put(id: string, item: T) {
    this.#draft.set(id, item);
    this.#changed = true;
  }

  remove(id: string) {
    if (this.#draft.delete(id)) this.#changed = true;
  }

  clear() {
    this.#draft.clear();
    this.#changed = true;
  }

  publish() {
    if (this.#changed) this.#published.value = new Map(this.#draft);
    this.#changed = false;
  }
}
