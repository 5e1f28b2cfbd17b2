/** @jsxImportSource hono/jsx/dom */
/** Shows what a deployment changes, and the buttons that roll a stack back or promote its canary. */
import { useLayoutEffect, useState } from "hono/jsx/dom";
import { plural } from "../../../../../core/text.ts";
import type { FieldDiff, FileDiff, SourceDiff, StackPlan } from "../../messages/stacks.ts";
import {
  ActionButton,
  ActionDialog,
  ask,
  Badge,
  DialogButton,
  Loaded,
  Notice,
  type Result,
  Table,
} from "../ui/index.ts";

const ACTIONS = {
  create: { level: "healthy", label: "Create" },
  update: { level: "progress", label: "Update" },
  remove: { level: "critical", label: "Remove" },
} as const;
const SIGNS = { same: " ", added: "+", removed: "-", gap: "…" };
/** The fields of further objects are rendered only when the user opens them. */
const OPEN_CHANGES_MAX = 10;

export function stackUrl(name: string, ...rest: (string | number)[]): string {
  return ["stacks", encodeURIComponent(name), ...rest].join("/");
}

export function Warnings({ warnings }: { warnings: readonly string[] }) {
  if (warnings.length === 0) return null;
  return (
    <Notice
      level="warning"
      title={warnings.length === 1 ? "Warning" : `${warnings.length} warnings`}
    >
      <ul>
        {warnings.map((warning, index) => (
          <li key={String(index)}>{warning}</li>
        ))}
      </ul>
    </Notice>
  );
}

export function Plan({ plan }: { plan: StackPlan }) {
  const { changes, unchangedCount, token, source } = plan;
  // Removals come first, because they are the changes that a reader must not miss.
  const rank = ({ action, kind }: StackPlan["changes"][number]) =>
    action === "remove" ? 0 : kind === "service" ? 1 : 2;
  return (
    <>
      <Warnings warnings={plan.warnings} />
      {token === undefined ? (
        <Notice level="healthy" title="No changes">
          The cluster already matches these files and variables.
        </Notice>
      ) : (
        <>
          <h3>Changes in the cluster</h3>
          {changes
            .toSorted((a, b) => rank(a) - rank(b))
            .map((change, index) => (
              <Change
                key={`${change.kind} ${change.name}`}
                change={change}
                isOpen={index < OPEN_CHANGES_MAX}
              />
            ))}
          <p class="quiet">
            {changes.length === 0
              ? "No service, network, secret or config changes."
              : `${plural(unchangedCount, "other object is", "other objects are")} unchanged.`}
          </p>
          <SourceChanges diff={source} />
        </>
      )}
    </>
  );
}

function Change(props: { change: StackPlan["changes"][number]; isOpen: boolean }) {
  const { kind, name, action, effect, fields } = props.change;
  const [isOpen, setOpen] = useState(props.isOpen);
  return (
    <div class="change">
      <div class="change-head">
        <Badge {...ACTIONS[action]} />
        <span>
          {`${kind} `}
          <strong>{name}</strong>
        </span>
        <span class="quiet">{effect}</span>
        {isOpen || fields.length === 0 ? null : (
          <button type="button" class="button" onClick={() => setOpen(true)}>
            Show fields
          </button>
        )}
      </div>
      {isOpen ? <Fields label={`fields of ${name}`} title="Field" fields={fields} /> : null}
    </div>
  );
}

function Fields(props: { label: string; title: string; fields: readonly FieldDiff[] }) {
  if (props.fields.length === 0) return null;
  const none = <span class="quiet">not set</span>;
  return (
    <div class="fields">
      <Table
        label={props.label}
        rows={props.fields.map((field, index) => ({ ...field, id: String(index) }))}
        id={({ id }) => id}
        columns={[
          { title: props.title, cell: ({ name }) => name },
          { title: "Before", cell: ({ before }) => (before ? <del>{before}</del> : none) },
          { title: "After", cell: ({ after }) => (after ? <ins>{after}</ins> : none) },
        ]}
      />
    </div>
  );
}

export function SourceChanges({ diff: { files, variables } }: { diff: SourceDiff }) {
  return (
    <>
      {variables.length === 0 ? null : <h3>Variables</h3>}
      {variables.length === 0 ? null : (
        <div class="change">
          <Fields label="changed variables" title="Variable" fields={variables} />
        </div>
      )}
      {files.length === 0 ? null : <h3>Files</h3>}
      {files.map((file) => (
        <FileChange key={file.name} file={file} />
      ))}
    </>
  );
}

function FileChange({ file: { name, note, lines } }: { file: FileDiff }) {
  return (
    <div class="change">
      <div class="change-head">
        <strong>{name}</strong>
        <span class="quiet">{note}</span>
      </div>
      {lines.length === 0 ? null : (
        <div class="diff" role="group" aria-label={`Changes in ${name}`}>
          {lines.map(({ type, text, before, after }, index) => (
            <div key={String(index)} class={type}>
              <span>{String(before ?? "")}</span>
              <span>{String(after ?? "")}</span>
              <span>{SIGNS[type]}</span>
              <span>{text}</span>
            </div>
          ))}
        </div>
      )}
    </div>
  );
}

/** Shows the plan of a rollback, and applies exactly that plan. */
export function RollbackButton(props: { name: string; revision: number; label?: string }) {
  const { name, revision, label = `Roll back to revision ${revision}` } = props;
  return (
    <DialogButton
      label={label}
      role="steer"
      dialog={(close) => <RollbackDialog name={name} revision={revision} onClose={close} />}
    />
  );
}

function RollbackDialog(props: { name: string; revision: number; onClose: () => void }) {
  const { name, revision } = props;
  // Not useResponse(), which would replace the plan that the user has read after a failed attempt.
  const [result, setResult] = useState<Result<StackPlan>>({ problem: "" });
  useLayoutEffect(() => {
    ask(stackUrl(name, "plan", revision)).then(
      (response) => setResult({ response: response as StackPlan, problem: "" }),
      (error: Error) => setResult({ problem: error.message }),
    );
  }, []);
  const token = result.response?.token;
  return (
    <ActionDialog
      title={`Roll back ${name} to revision ${revision}`}
      label="Roll back"
      isWide={true}
      action={token === undefined ? undefined : { do: "stack", stack: name, revision, token }}
      done={`Rolling back ${name} to revision ${revision}`}
      onClose={props.onClose}
    >
      <p>The revision is deployed again with a new number. Data in volumes is not restored.</p>
      <Loaded result={result} show={(plan) => <Plan plan={plan} />} />
    </ActionDialog>
  );
}

export function PromoteButton({ stack }: { stack: string }) {
  return (
    <ActionButton
      role="steer"
      label="Promote"
      tone="primary"
      title={`Promote the canary of ${stack}`}
      action={{ do: "promote-stack", stack }}
      done={`Promoted the canary of ${stack}`}
    >
      <p>The remaining tasks of every service of the stack are updated to the canary's version.</p>
    </ActionButton>
  );
}
