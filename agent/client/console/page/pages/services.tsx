/** @jsxImportSource hono/jsx/dom */
/** The page that lists all services. */
import { Card, Empty, href, LinkButton, may, Page, store } from "../ui/index.ts";
import { ServiceTable } from "../widgets/service-table.tsx";

export function ServicesPage() {
  const deploy = <LinkButton label="Deploy a stack" to={href("deploy")} tone="primary" />;
  return (
    <Page title="Services" actions={may("steer") ? deploy : null}>
      <Card>
        {store.services.size === 0 ? (
          <Empty title="No services">
            Deploy a stack, or run <code>docker service create</code>.
          </Empty>
        ) : (
          <ServiceTable services={[...store.services.values()]} />
        )}
      </Card>
    </Page>
  );
}
