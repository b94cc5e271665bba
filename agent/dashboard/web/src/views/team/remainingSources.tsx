import { Link } from "wouter-preact";
import { paths } from "@/model/paths";
import { ResultDialog } from "@/ui/ResultDialog";

/** Returns the `confirmation` of an action that has ended an admin's access, with their Git sources. */
export function withRemainingSources(confirmation: string, stacks: string[]) {
  if (stacks.length === 0) return confirmation;
  return (
    <ResultDialog title={confirmation}>
      <p>
        This admin set up the Git sources of these stacks, which keep syncing with their grants.
        Check who can push to each repository.
      </p>
      <span class="links">
        {stacks.map((stack) => (
          <Link key={stack} href={paths.git(stack)}>
            {stack}
          </Link>
        ))}
      </span>
    </ResultDialog>
  );
}
