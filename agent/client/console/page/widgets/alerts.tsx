/** @jsxImportSource hono/jsx/dom */
/** Shows alerts: each root cause with its consequences, the log of the failed task, and the remedy. */
import { useState } from "hono/jsx/dom";
import { plural } from "../../../../../core/text.ts";
import {
  type Alert,
  type AlertSubject,
  remedyOf,
  type RootAlert,
} from "../../../../features/monitoring/health/alert.ts";
import { ActionButton, Badge, Button, href, LinkButton, store, Time } from "../ui/index.ts";
import { Log } from "./log.tsx";
import { SilenceButton } from "./silence.tsx";
import { Why } from "./why.tsx";

const ALERTS_AT_ONCE = 25;
const CONSEQUENCES_AT_ONCE = 10;
const LOG_LINES = 8;
const SEVERITY_LABELS = { critical: "Critical", warning: "Warning" } as const;

export function subjectHref({ type, id }: AlertSubject): string {
  if (type === "node" || type === "service") return href(type, id);
  return href(
    { cluster: "managers", volume: "volumes", certificate: "routes", image: "services" }[type],
  );
}

export const isBackupAlert = ({ kind }: Pick<Alert, "kind">) =>
  kind === "backup-overdue" || kind === "repository-check";

/** Returns the page that says most about the alert. */
function pageOf({ kind, subject }: Alert): { title: string; to: string } {
  const { type, name } = subject;
  if (isBackupAlert({ kind }))
    return { title: "backups", to: type === "service" ? href("backups", name) : href("backups") };
  return { title: type === "cluster" ? "managers" : type, to: subjectHref(subject) };
}

/** The first `expanded` alerts start with their details shown. */
export function AlertList({
  alerts,
  expanded = 1,
}: {
  alerts: readonly (Alert | RootAlert)[];
  expanded?: number;
}) {
  const [limit, setLimit] = useState(ALERTS_AT_ONCE);
  if (alerts.length === 0) return null;
  return (
    <div class="alerts">
      {alerts.slice(0, limit).map((alert, index) => (
        <AlertItem key={alert.id} alert={alert} startsOpen={index < expanded} />
      ))}
      {alerts.length <= limit ? null : (
        <Button
          label={`Show more (${alerts.length - limit})`}
          onClick={() => setLimit(limit + ALERTS_AT_ONCE)}
        />
      )}
    </div>
  );
}

/** Shows the alerts about the matching subjects. A consequence is shown under its root cause. */
export function AlertsAbout({ matches }: { matches: (subject: AlertSubject) => boolean }) {
  const alerts = (store.health?.alerts ?? []).flatMap((root) => {
    if (matches(root.subject)) return [root];
    const consequences = root.consequences.filter(({ subject }) => matches(subject));
    return consequences.length === 0 ? [] : [{ ...root, consequences }];
  });
  return <AlertList alerts={alerts} />;
}

function AlertItem({ alert, startsOpen }: { alert: Alert | RootAlert; startsOpen: boolean }) {
  const [isOpen, setOpen] = useState(startsOpen);
  const { severity, title, reason, sinceMs, silencedUntilMs } = alert;
  return (
    <article class={`alert ${severity}`} aria-label={title}>
      <div class="alert-head">
        <Badge level={severity} label={SEVERITY_LABELS[severity]} />
        <h2>{title}</h2>
        <span class="quiet">{sinceMs === undefined ? null : <Time atMs={sinceMs} />}</span>
        <button
          type="button"
          class="button"
          aria-expanded={isOpen}
          onClick={() => setOpen(!isOpen)}
        >
          Details
        </button>
      </div>
      <p>{reason}</p>
      {silencedUntilMs === undefined ? null : (
        <p class="quiet">
          {"Silenced until "}
          <Time atMs={silencedUntilMs} isAbsolute />
        </p>
      )}
      {"consequences" in alert ? <Consequences alerts={alert.consequences} /> : null}
      {isOpen ? <Details alert={alert} /> : null}
    </article>
  );
}

function Consequences({ alerts }: { alerts: readonly Alert[] }) {
  const [limit, setLimit] = useState(CONSEQUENCES_AT_ONCE);
  if (alerts.length === 0) return null;
  return (
    <div class="consequences">
      <small>{plural(alerts.length, "consequence")}</small>
      <ul>
        {alerts.slice(0, limit).map((alert) => (
          <li key={alert.id}>
            <a href={pageOf(alert).to}>{alert.title}</a> <span class="quiet">{alert.reason}</span>
          </li>
        ))}
      </ul>
      {alerts.length <= limit ? null : (
        <Button
          label={`Show more (${alerts.length - limit})`}
          onClick={() => setLimit(limit * 4)}
        />
      )}
    </div>
  );
}

function Details({ alert }: { alert: Alert }) {
  const { kind, subject, reason, failedTaskId } = alert;
  const remedy = remedyOf(alert);
  const service = subject.type === "service" ? store.services.get(subject.id) : undefined;
  const { title, to } = pageOf(alert);
  // The subject's own page has the diagnosis and the actions already.
  const isElsewhere = !location.hash.startsWith(subjectHref(subject));
  return (
    <div class="alert-details">
      {failedTaskId === undefined ? null : (
        <Log key={failedTaskId} kind="tasks" id={failedTaskId} tail={LOG_LINES} follow={false} />
      )}
      {service && isElsewhere && kind === "service-unavailable" ? (
        <Why id={service.id} state={`${service.running} ${reason}`} />
      ) : null}
      {remedy === undefined ? null : (
        <p>
          <strong>What to do:</strong> {remedy}
        </p>
      )}
      <div class="actions">
        {!location.hash.startsWith(to) && subject.type !== "image" ? (
          <LinkButton label={`Open ${title}`} to={to} />
        ) : null}
        {failedTaskId === undefined ? null : (
          <LinkButton label="Open failed task" to={href("task", failedTaskId)} />
        )}
        {service?.canUndo && isElsewhere ? (
          <ActionButton
            label="Roll back"
            title={`Roll back ${service.name}`}
            role="run"
            action={{ do: "undo", service: service.id }}
            done={`Rolling back ${service.name}`}
          >
            <p>The service returns to its previous spec, in a rolling update.</p>
          </ActionButton>
        ) : null}
        <SilenceButton alert={alert} />
      </div>
    </div>
  );
}
