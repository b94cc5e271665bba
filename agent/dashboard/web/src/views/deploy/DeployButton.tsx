import { LibraryIcon, PlusIcon } from "lucide-preact";
import { canDeploy } from "@/state/user";
import { LinkButton } from "@/ui/Button";
import { DeployFromGitButton } from "@/views/git/summary";

/** The next step in a cluster without stacks. */
export function CatalogButton() {
  return (
    canDeploy() && (
      <LinkButton variant="primary" icon={LibraryIcon} href="/catalog">
        Browse the catalog
      </LinkButton>
    )
  );
}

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
