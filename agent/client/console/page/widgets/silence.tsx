/** @jsxImportSource hono/jsx/dom */
/** The dialog that silences an alert. */
import { useState } from "hono/jsx/dom";
import type { Alert } from "../../../../features/monitoring/health/alert.ts";
import type { SilenceMatch } from "../../../../specs/notifications.ts";
import { ActionDialog, DialogButton, SelectField, session, TextField } from "../ui/index.ts";

const HOURS = [
  ["1", "1 hour"],
  ["4", "4 hours"],
  ["24", "1 day"],
  ["168", "1 week"],
] as const;

/** Lists what a silence of the alert can cover, narrowest first. */
function scopesOf({ id, subject }: Alert): { title: string; match: SilenceMatch }[] {
  const { type, name, stack } = subject;
  const own = session.stacks && stack !== undefined ? { stack } : {};
  return [
    { title: "This alert", match: { alertId: id, ...own } },
    ...(type === "node" || type === "service"
      ? [{ title: `All alerts of ${type} ${name}`, match: { [type]: name, ...own } }]
      : []),
    ...(stack === undefined ? [] : [{ title: `All alerts of stack ${stack}`, match: { stack } }]),
  ];
}

export function SilenceButton({ alert }: { alert: Alert }) {
  if (session.stacks && alert.subject.stack === undefined) return null;
  return (
    <DialogButton
      label="Silence"
      role="run"
      dialog={(close) => <SilenceDialog alert={alert} onClose={close} />}
    />
  );
}

function SilenceDialog({ alert, onClose }: { alert: Alert; onClose: () => void }) {
  const scopes = scopesOf(alert);
  const [scope, setScope] = useState("0");
  const [hours, setHours] = useState<string>("1");
  const [comment, setComment] = useState("");
  const silence = {
    ...scopes[Number(scope)]?.match,
    durationSeconds: Number(hours) * 3_600,
    ...(comment === "" ? {} : { comment }),
  };
  return (
    <ActionDialog
      title={`Silence "${alert.title}"`}
      label="Silence"
      action={{ do: "silence", silence }}
      done="Silence added"
      onClose={onClose}
    >
      <p>A silenced alert sends no notifications. It stays visible here.</p>
      <SelectField
        label="Applies to"
        value={scope}
        options={scopes.map(({ title }, index) => [String(index), title] as const)}
        onChange={setScope}
      />
      <SelectField label="Duration" value={hours} options={HOURS} onChange={setHours} />
      <TextField label="Comment" hint="Optional" value={comment} onChange={setComment} />
    </ActionDialog>
  );
}
