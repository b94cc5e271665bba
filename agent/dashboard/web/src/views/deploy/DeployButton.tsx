import { PlusIcon } from "lucide-preact";
import { canDeploy } from "@/state/user";
import { LinkButton } from "@/ui/Button";
import { DeployFromGitButton } from "@/views/git/summary";

export function DeployButton() {
  return (
    canDeploy() && (
      <>
        <DeployFromGitButton />
        <LinkButton variant="primary" icon={PlusIcon} href="/deploy">
          Deploy a stack
        </LinkButton>
      </>
    )
  );
}
