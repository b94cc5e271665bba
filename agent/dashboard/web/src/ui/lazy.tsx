import { signal } from "@preact/signals";
import { CloudAlertIcon } from "lucide-preact";
import type { ComponentChildren, ComponentType } from "preact";
import { useEffect, useState } from "preact/hooks";
import { Button } from "./Button";
import { Empty, Loading } from "./states";

/** Returns a component that downloads its code when first rendered. `frame` wraps the placeholder. */
export function lazy<P extends object>(
  load: () => Promise<ComponentType<P>>,
  frame = (placeholder: ComponentChildren) => placeholder,
) {
  const loaded = signal<ComponentType<P>>();
  return function Lazy(props: P) {
    const [failed, setFailed] = useState(false);
    useEffect(() => {
      load().then(
        (component) => {
          loaded.value = component;
        },
        () => setFailed(true),
      );
    }, []);

    if (loaded.value) return <loaded.value {...props} />;
    if (!failed) return frame(<Loading />);
    return frame(
      <Empty
        icon={CloudAlertIcon}
        title="Cannot load this part of the dashboard"
        action={<Button onClick={() => location.reload()}>Reload</Button>}
      >
        The connection was lost, or Shoal has been upgraded.
      </Empty>,
    );
  };
}
