/** @jsxImportSource hono/jsx/dom */
/** The start page: the alerts, most severe first. */
import { useState } from "hono/jsx/dom";
import { snapshotOfState, summaryOf } from "../../cluster-state.ts";
import { type Alert, alertsOf } from "../../alerts.ts";
import { Log } from "../widgets/log.tsx";
import { ActionButton, Mark, useFirst } from "../ui/parts.tsx";
import { ServiceList } from "./services.tsx";
import { store } from "../ui/store.ts";
import { Why } from "../widgets/why.tsx";

/** Number of alerts that start expanded. */
const EXPANDED_COUNT = 2;
const SHOWN = 50;
const LOG_LINES = 8;

export function currentAlerts(): Alert[] {
  return alertsOf(snapshotOfState(store), Date.now());
}

export function AlertsPage() {
  const alerts = currentAlerts();
  const [shown, more] = useFirst(alerts, SHOWN);
  const summary = summaryOf(snapshotOfState(store));
  if (alerts.length === 0) {
    return (
      <section>
        <h1>No alerts</h1>
        <p class="quiet">{summary}.</p>
        <UpdatesInProgress />
      </section>
    );
  }
  return (
    <section>
      <h1>{alerts.length === 1 ? "1 alert" : `${alerts.length} alerts`}</h1>
      <p class="quiet">{summary}.</p>
      <ol class="needs">
        {shown.map((alert, index) => (
          <AlertItem key={alert.id} alert={alert} isFirst={index < EXPANDED_COUNT} />
        ))}
      </ol>
      {more}
      <UpdatesInProgress />
    </section>
  );
}

/** Lists updates and rollbacks in progress. A paused update is shown as an alert instead. */
function UpdatesInProgress() {
  const services = [...store.services.values()].filter(({ update }) =>
    ["updating", "rollback_started"].includes(update?.state ?? ""),
  );
  if (services.length === 0) return null;
  return (
    <>
      <h2>In progress</h2>
      <ServiceList services={services} />
    </>
  );
}

function AlertItem({ alert, isFirst }: { alert: Alert; isFirst: boolean }) {
  const [isOpen, setOpen] = useState(isFirst);
  const { severity, title, why, service, node, failedTask, help } = alert;
  const details = service === undefined ? undefined : store.services.get(service);
  return (
    <li class={severity}>
      <button type="button" class="head" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
        <Mark severity={severity} />
        <span>
          <strong>{title}</strong>
          <span class="reason">{why}</span>
        </span>
      </button>
      {isOpen ? (
        <div class="more">
          {failedTask === undefined ? null : (
            <Log kind="tasks" id={failedTask} tail={LOG_LINES} follow={false} />
          )}
          {service === undefined ? null : <Why id={service} state={`${details?.running} ${why}`} />}
          {help === undefined ? null : <p class="fix">{help}</p>}
          <p class="links">
            {service === undefined ? null : <a href={`#service/${service}`}>Service</a>}
            {failedTask === undefined ? null : <a href={`#task/${failedTask}`}>Failed task</a>}
            {node === undefined ? null : <a href={`#host/${node}`}>Host</a>}
            {details?.canUndo ? (
              <ActionButton
                label="Roll back"
                confirmation={`Roll ${details.name} back to its previous spec?`}
                action={{ do: "undo", service: details.id }}
              />
            ) : null}
          </p>
        </div>
      ) : null}
    </li>
  );
}
