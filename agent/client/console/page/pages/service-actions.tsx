/** @jsxImportSource hono/jsx/dom */
/** The buttons of a service's page, and their dialogs. Each needs the role that the API requires for its request. */
import { useState } from "hono/jsx/dom";
import { PROXY_LABEL } from "../../../../../core/objects/ingress.ts";
import { isScheduled } from "../../../../../core/objects/job-schedule.ts";
import { TASKS_PER_SERVICE_MAX } from "../../../../../core/objects/service.ts";
import { scaleRiskOf } from "../../../../../core/objects/stateful.ts";
import { plural } from "../../../../../core/text.ts";
import type { OverviewService } from "../../../../specs/overview.ts";
import { maskValue, splitVariable } from "../../../../specs/mask-credentials.ts";
import type { ServiceDetails, UpdateResult } from "../../messages/services.ts";
import {
  ActionButton,
  ActionDialog,
  Button,
  Checkbox,
  DialogButton,
  href,
  KeyValueEditor,
  navigate,
  Notice,
  type Pair,
  pairsProblem,
  TextField,
} from "../ui/index.ts";
import { PromoteButton } from "../widgets/plan.tsx";
import { isJob } from "../widgets/service-table.tsx";
import { RunNowButton } from "./jobs.tsx";
import { SpecChanges } from "./service-history.tsx";

type Subject = { service: OverviewService; details: ServiceDetails };
type DialogProps = Subject & { onDone: (response: unknown) => void; onClose: () => void };

export function ServiceActions(props: Subject & { onWarnings: (warnings: string[]) => void }) {
  const { service, details } = props;
  const { id, name, stack } = service;
  // The API rejects every change to the ingress proxy's service.
  if (details.spec.Labels?.[PROXY_LABEL] !== undefined) {
    return (
      <span class="quiet">
        Managed by <code>shoal ingress</code>
      </span>
    );
  }
  const onDone = (response: unknown) => props.onWarnings((response as UpdateResult).warnings ?? []);
  // "Run now" changes only this counter, and there is no point in rolling that back.
  const canRollBack = details.changes?.some(
    ({ field }) => !isJob(service) || field !== "ForceUpdate",
  );
  const button = (label: string, role: "run" | "steer", Form: typeof ScaleDialog) => (
    <DialogButton
      label={label}
      role={role}
      dialog={(close) => (
        <Form service={service} details={details} onDone={onDone} onClose={close} />
      )}
    />
  );
  return (
    <>
      {service.isCanary && stack !== undefined ? <PromoteButton stack={stack} /> : null}
      {service.mode === "replicated" ? button("Scale", "run", ScaleDialog) : null}
      {isJob(service) ? (
        <RunNowButton service={service} />
      ) : (
        <ActionButton
          label="Restart"
          role="run"
          title={`Restart ${name}`}
          action={{ do: "restart", service: id }}
          done={`Restarting ${name}`}
          onDone={onDone}
        >
          <Rollout service={service} details={details} />
        </ActionButton>
      )}
      {button("Change image", "steer", ImageDialog)}
      {button("Edit environment", "steer", EnvironmentDialog)}
      {canRollBack ? button("Roll back", "run", RollbackDialog) : null}
      <ActionButton
        label="Remove"
        role="steer"
        tone="danger"
        title={`Remove ${name}`}
        confirmName={name}
        action={{ do: "remove-service", service: id }}
        done={`Removed ${name}`}
        onDone={() => navigate(isJob(service) ? "jobs" : "services")}
      >
        <p>This stops all of its tasks and deletes their logs. Named volumes are kept.</p>
        <StackNotice stack={stack} effect="creates the service again" />
      </ActionButton>
    </>
  );
}

/** Says what happens to the tasks when their spec changes. */
function Rollout({
  service,
  details: { effectiveSpec },
  isRollback,
}: Subject & { isRollback?: true }) {
  if (isJob(service)) {
    return (
      <p>
        {isScheduled(effectiveSpec)
          ? "The change applies from the next run."
          : "The job runs again."}
      </p>
    );
  }
  if (service.wanted === 0) return <p>The service has no tasks to replace.</p>;
  const { Parallelism = 0, Order } =
    effectiveSpec[isRollback ? "RollbackConfig" : "UpdateConfig"] ?? {};
  const pace = Parallelism === 0 ? "all at once" : `${Parallelism} at a time`;
  const order =
    Order === "start-first"
      ? "Each new task starts before the old task stops."
      : "Each old task stops before the new task starts.";
  return <p>{`Tasks are replaced ${pace}. ${order}`}</p>;
}

function StackNotice({ stack, effect }: { stack: string | undefined; effect: string }) {
  if (stack === undefined) return null;
  return (
    <Notice>
      {`The next deployment of stack ${stack} ${effect}. To make the change permanent, `}
      <a href={href("deploy", stack)}>edit the stack</a>.
    </Notice>
  );
}

function ScaleDialog({ service, details, onDone, onClose }: DialogProps) {
  const { id, name, wanted } = service;
  const [text, setText] = useState(String(wanted));
  const replicas = Number(text);
  const isValid = /^\d+$/.test(text.trim()) && replicas <= TASKS_PER_SERVICE_MAX;
  const [force, setForce] = useState(false);
  const risk = isValid ? scaleRiskOf(details.spec, replicas) : undefined;
  const isReady = isValid && replicas !== wanted && (!risk || force);
  return (
    <ActionDialog
      title={`Scale ${name}`}
      label="Scale"
      action={isReady ? { do: "scale", service: id, replicas, force } : undefined}
      done={`Scaling ${name} to ${plural(replicas, "replica")}`}
      onDone={onDone}
      onClose={onClose}
    >
      <TextField
        label="Replicas"
        type="number"
        value={text}
        onChange={setText}
        hint={`The service now has ${plural(wanted, "replica")}.`}
        problem={isValid ? undefined : `Enter a whole number from 0 to ${TASKS_PER_SERVICE_MAX}.`}
      />
      {isValid && replicas === 0 && wanted > 0 ? (
        <Notice level="warning">This stops the service.</Notice>
      ) : null}
      {risk ? (
        <Notice level="warning">
          <p>{`The service is stateful: ${risk}.`}</p>
          <Checkbox label="The application supports that" isChecked={force} onChange={setForce} />
        </Notice>
      ) : null}
      {!risk && isValid && replicas > wanted && service.localVolumes ? (
        <Notice level="warning">
          {`A replica on another node gets its own, empty copy of ${service.localVolumes.join(", ")}.`}
        </Notice>
      ) : null}
    </ActionDialog>
  );
}

function ImageDialog({ service, details, onDone, onClose }: DialogProps) {
  const { id, name } = service;
  const [text, setText] = useState(service.image);
  const image = text.trim();
  const hasSpace = /\s/.test(image);
  return (
    <ActionDialog
      title={`Change the image of ${name}`}
      label="Change image"
      action={image === "" || hasSpace ? undefined : { do: "image", service: id, image }}
      done={`Updating ${name} to ${image}`}
      onDone={onDone}
      onClose={onClose}
    >
      <TextField
        label="Image"
        value={text}
        onChange={setText}
        hint="The tag is resolved to its current digest. The service keeps its stored registry credentials."
        problem={hasSpace ? "An image reference cannot contain spaces." : undefined}
      />
      <Rollout service={service} details={details} />
      <StackNotice stack={service.stack} effect="restores the image in its Compose file" />
    </ActionDialog>
  );
}

/** While a row with `kept` has an empty field, the variable keeps that value. Null is a variable without a value. */
type VariableRow = Pair & { kept?: string | null };

function rowOf(variable: string): VariableRow {
  const { name: key, value } = splitVariable(variable);
  if (value === undefined) return { key, value: "", kept: null, placeholder: "No value" };
  if (maskValue(key, value) === value) return { key, value };
  return { key, value: "", kept: value, placeholder: "Hidden; type to replace" };
}

function variableOf({ key, value, kept = "" }: VariableRow): string {
  if (value !== "") return `${key}=${value}`;
  return kept === null ? key : `${key}=${kept}`;
}

function EnvironmentDialog({ service, details, onDone, onClose }: DialogProps) {
  const { id, name } = service;
  const current = details.spec.TaskTemplate.ContainerSpec.Env ?? [];
  const [original, setOriginal] = useState(current);
  const [rows, setRows] = useState<VariableRow[]>(current.map(rowOf));
  const variables = rows.map(variableOf).filter((variable) => variable !== "=" && variable !== "");
  // Another user's change to the replicas or the image is no conflict, because the action writes only the variables.
  const isOutdated = JSON.stringify(current) !== JSON.stringify(original);
  const isChanged = JSON.stringify(variables) !== JSON.stringify(original);
  const isReady = isChanged && !isOutdated && pairsProblem(rows) === undefined;
  const reveal = () =>
    setRows(
      rows.map((row) =>
        typeof row.kept === "string" ? { key: row.key, value: row.value || row.kept } : row,
      ),
    );
  const restart = () => {
    setOriginal(current);
    setRows(current.map(rowOf));
  };
  return (
    <ActionDialog
      title={`Edit the environment of ${name}`}
      label="Save"
      isWide={true}
      action={
        isReady
          ? { do: "environment", service: id, version: details.version, variables }
          : undefined
      }
      done={`Updating the environment of ${name}`}
      onDone={onDone}
      onClose={onClose}
    >
      <StackNotice stack={service.stack} effect="replaces these variables" />
      <KeyValueEditor noun="variable" pairs={rows} onChange={setRows} />
      {rows.some(({ kept }) => typeof kept === "string") ? (
        <div>
          <Button label="Reveal credentials" onClick={reveal} />
        </div>
      ) : null}
      <Rollout service={service} details={details} />
      {isOutdated ? (
        <Notice level="warning" title="Someone else has changed the environment">
          <p>Your edits are based on the earlier variables, so they cannot be saved.</p>
          <Button label="Discard my edits and reload" onClick={restart} />
        </Notice>
      ) : null}
    </ActionDialog>
  );
}

function RollbackDialog({ service, details, onDone, onClose }: DialogProps) {
  const { id, name, update } = service;
  const { version, changes = [] } = details;
  return (
    <ActionDialog
      title={`Roll back ${name}`}
      label="Roll back"
      isWide={true}
      action={{ do: "undo", service: id, version }}
      done={`Rolling back ${name}`}
      onDone={onDone}
      onClose={onClose}
    >
      {update?.state.startsWith("rollback") ? (
        <Notice level="warning">
          The last change was itself a rollback. Another rollback restores the spec that it
          replaced.
        </Notice>
      ) : null}
      <SpecChanges changes={changes} isRollback={true} />
      {changes.every(({ field }) => field === "Replicas") ? null : (
        <Rollout service={service} details={details} isRollback={true} />
      )}
    </ActionDialog>
  );
}
