import type { TemplateEntry } from "@/generated";
import { webUrl } from "@/model/catalog";
import { capitalize } from "@/model/format";
import { Tags } from "@/ui/Badge";
import { Properties, Property } from "@/ui/Card";
import { Page } from "@/ui/Page";
import { Notice } from "@/ui/states";
import { InstallForm } from "./InstallForm";
import { TemplateLabels } from "./labels";

/** Describes a template, and asks for its values. */
export function InstallPage({ template }: { template: TemplateEntry }) {
  const { name, title, description, version, license, origin, tags, unavailableReason } = template;
  return (
    <Page
      title={title || name}
      description={description}
      parent={{ label: "Catalog", href: "/catalog" }}
    >
      <div class="split">
        {unavailableReason ? (
          <Notice tone="bad" title="This template cannot be used">
            <p>{unavailableReason}</p>
          </Notice>
        ) : (
          <InstallForm template={template} />
        )}
        <div class="template-facts">
          <Properties>
            <Property name="Version">{version}</Property>
            <Property name="Labels">
              <TemplateLabels template={template} />
            </Property>
            <Property name="Origin">{origin}</Property>
            <Property name="License of the template">
              {license || "Unknown"}
              <small>The application has its own license.</small>
            </Property>
            <Property name="Links">
              <Links template={template} />
            </Property>
            <Property name="Keywords">
              <Tags values={[...new Set(tags)]} />
            </Property>
          </Properties>
        </div>
      </div>
    </Page>
  );
}

/** Shows each link with the host that it leads to. */
function Links({ template }: { template: TemplateEntry }) {
  return template.links.map(({ kind, url: text }) => {
    const url = webUrl(text);
    return (
      url && (
        <div key={kind}>
          {kind === "github" ? "Source" : capitalize(kind)}:{" "}
          <a class="advice" href={url.href} target="_blank" rel="noopener noreferrer">
            {url.host}
          </a>
        </div>
      )
    );
  });
}
