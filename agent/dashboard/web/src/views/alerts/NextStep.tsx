import { Link } from "wouter-preact";
import { paths } from "@/model/paths";
import { Message } from "@/ui/text";

const VIEW_COMMAND = /((?:with )?`ctl service (?:logs|ps) [^`]+`)/;

/** Shows advice from the API, with links in place of the commands whose output a page shows. */
export function NextStep({ text }: { text: string }) {
  return text.split(VIEW_COMMAND).map((part, index) => {
    if (index % 2 === 0) return <Message key={part} text={part} />;
    const service = part.slice(part.lastIndexOf(" ") + 1, -1);
    const isLogs = part.includes("service logs ");
    return (
      <span key={part}>
        {part.startsWith("with ") && "in "}
        <Link href={paths.service(service) + (isLogs ? "/logs" : "")}>
          the {isLogs ? "logs" : "overview"} of {service}
        </Link>
      </span>
    );
  });
}
