import { SearchXIcon } from "lucide-preact";
import { Link } from "wouter-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { ListTemplatesResponse, TemplateEntry } from "@/generated";
import { searchTemplates } from "@/model/catalog";
import { shortId } from "@/model/format";
import { paths } from "@/model/paths";
import { Card } from "@/ui/Card";
import { SearchInput, useUrlState } from "@/ui/fields";
import { NotFound, Page } from "@/ui/Page";
import { usePaging } from "@/ui/paging";
import { Empty, Loaded, Notice } from "@/ui/states";
import { InstallPage } from "./InstallPage";
import { TemplateLabels } from "./labels";

const PAGE_SIZE = 24;
/** The node fetches the catalog during the first call, for up to two minutes. */
const LIST_TIMEOUT_MS = 150_000;

/** Lists the templates, or shows the form of the template `name`. */
export function CatalogPage({ name }: { name?: string }) {
  const query = useQuery(
    (options) => api.templates.listTemplates({}, { ...options, timeoutMs: LIST_TIMEOUT_MS }),
    [],
  );
  const template = query.data?.templates.find((entry) => entry.name === name);
  if (template) return <InstallPage key={name} template={template} />;
  if (name && query.data && !query.data.catalogError) return <NotFound what="This template" />;

  return (
    <Page
      title="Catalog"
      description="Each template becomes an ordinary stack, which you review before it is deployed."
    >
      {!query.data && !query.error && (
        <p class="muted">The first visit fetches the catalog, which can take two minutes.</p>
      )}
      <Loaded query={query}>{(listed) => <Templates listed={listed} />}</Loaded>
    </Page>
  );
}

function Templates({ listed }: { listed: ListTemplatesResponse }) {
  const { templates, catalog, commit, catalogError } = listed;
  const [search, setSearch] = useUrlState("search");
  const { visible, pager } = usePaging(searchTemplates(templates, search), PAGE_SIZE, search);
  return (
    <>
      {catalogError && (
        <Notice tone="warning" title="Only the built-in templates are available">
          {catalogError}
        </Notice>
      )}
      <Card>
        <div class="toolbar">
          <SearchInput label="Search the catalog" value={search} onChange={setSearch} />
        </div>
        {visible.length === 0 ? (
          <Empty icon={SearchXIcon} title="No template matches the search" />
        ) : (
          <ul class="templates">
            {visible.map((template) => (
              <TemplateTile key={template.name} template={template} />
            ))}
          </ul>
        )}
        {pager}
        {commit && (
          <p class="footnote">
            Templates that are not built in come from {catalog?.url} at {shortId(commit)}. Shoal's
            authors have not reviewed them.
          </p>
        )}
      </Card>
    </>
  );
}

function TemplateTile({ template }: { template: TemplateEntry }) {
  const { name, title, version, description, origin, unavailableReason } = template;
  return (
    <li>
      <div>
        <Link href={paths.template(name)}>{title || name}</Link>
        <small>{[version, origin === "built-in" && "Built in"].filter(Boolean).join(" · ")}</small>
      </div>
      <p class="muted">{unavailableReason || description}</p>
      <TemplateLabels template={template} />
    </li>
  );
}
