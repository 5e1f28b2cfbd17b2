/** @jsxImportSource hono/jsx/dom */
/** The page of one service or job. */
import { useState } from "hono/jsx/dom";
import type { ServiceDetails } from "../../messages/services.ts";
import {
  Button,
  Card,
  href,
  Loaded,
  NotFound,
  Notice,
  Page,
  store,
  Tabs,
  useResponse,
  useTicks,
} from "../ui/index.ts";
import { Log } from "../widgets/log.tsx";
import { isJob, statusOfService } from "../widgets/service-table.tsx";
import { ServiceActions } from "./service-actions.tsx";
import { ServiceConfiguration } from "./service-configuration.tsx";
import { ServiceHistory } from "./service-history.tsx";
import { ServiceMetrics } from "./service-metrics.tsx";
import { ServiceOverview } from "./service-overview.tsx";
import { ServiceTasks } from "./service-tasks.tsx";

const LOG_LINES = 200;
/** Most changes of a spec do not show in the cluster overview, so the page polls for them. */
const RELOAD_MS = 5_000;

export function ServicePage({ id, tab }: { id: string; tab: string }) {
  const service = store.services.get(id);
  const { image, running, wanted, completed, update, failures } = service ?? {};
  const state = [image, running, wanted, completed, update?.state, failures?.[0]?.taskId].join();
  const tick = useTicks(RELOAD_MS);
  const details = useResponse<ServiceDetails>(service && `services/${id}`, `${state} ${tick}`);
  const [warnings, setWarnings] = useState<string[]>([]);
  const list =
    service && isJob(service)
      ? { title: "Jobs", to: href("jobs") }
      : { title: "Services", to: href("services") };
  if (!service) return <NotFound what="Service" parent={list} />;
  const { name, stack } = service;
  const tabs = {
    Overview: () => <ServiceOverview service={service} details={details} state={state} />,
    Tasks: () => <ServiceTasks service={service} state={state} />,
    Logs: () => (
      <Card>
        <Log kind="services" id={id} tail={LOG_LINES} follow={true} />
      </Card>
    ),
    Metrics: () => <ServiceMetrics service={service} />,
    Configuration: () => (
      <Loaded result={details} show={(loaded) => <ServiceConfiguration details={loaded} />} />
    ),
    History: () => <ServiceHistory id={id} details={details} state={state} />,
  };
  return (
    <Page
      title={name}
      parents={[list, ...(stack === undefined ? [] : [{ title: stack, to: href("stack", stack) }])]}
      status={statusOfService(service)}
      actions={
        details.response ? (
          <ServiceActions service={service} details={details.response} onWarnings={setWarnings} />
        ) : null
      }
    >
      {warnings.length === 0 ? null : (
        <Notice level="warning" title="The change was applied, with warnings">
          <p>{warnings.join("\n")}</p>
          <Button label="Dismiss" onClick={() => setWarnings([])} />
        </Notice>
      )}
      <Tabs
        path={["service", id]}
        current={tab}
        tabs={Object.entries(tabs).map(([title, show]) => ({
          id: title.toLowerCase(),
          title,
          show,
        }))}
      />
    </Page>
  );
}
