import { signal } from "@preact/signals";
import { Message } from "./text";

const MIN_DURATION_MS = 3000;
const DURATION_PER_CHARACTER_MS = 50;

const toasts = signal<{ id: number; text: string }[]>([]);
let nextId = 0;

/** Shows a message for long enough to read it. */
export function showToast(text: string) {
  const id = nextId++;
  toasts.value = [...toasts.value, { id, text }];
  setTimeout(
    () => {
      toasts.value = toasts.value.filter((toast) => toast.id !== id);
    },
    MIN_DURATION_MS + text.length * DURATION_PER_CHARACTER_MS,
  );
}

export function Toasts() {
  return (
    <div class="toasts" role="status">
      {toasts.value.map(({ id, text }) => (
        <p key={id}>
          <Message text={text} />
        </p>
      ))}
    </div>
  );
}
