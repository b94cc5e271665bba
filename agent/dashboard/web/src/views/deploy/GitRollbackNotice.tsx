import { Notice } from "@/ui/states";
import { activeGitSource } from "./draft";

export function GitRollbackNotice({ stack }: { stack: string }) {
  if (!activeGitSource(stack)) return null;
  return (
    <Notice tone="warning">
      This also suspends syncing from Git. After you push a fix, resume it on the stack's Git tab.
    </Notice>
  );
}
