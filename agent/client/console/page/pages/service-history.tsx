/** @jsxImportSource hono/jsx/dom */
/** A service's History tab. */
import { useState } from "hono/jsx/dom";
import type { ServiceDetails, SpecChange } from "../../messages/services.ts";
import { Card, Checkbox, type Column, Empty, Loaded, type Result, Table } from "../ui/index.ts";
import { Events } from "../widgets/events.tsx";

/** The event log keeps entries for at most 90 days. */
const EVENTS_SINCE = `${90 * 24}h`;

/** Lists the changes from the previous spec to the current spec, or the reverse for a rollback. */
export function SpecChanges(props: { changes: readonly SpecChange[]; isRollback?: boolean }) {
  const [isRevealed, setRevealed] = useState(false);
  const column = (title: string, side: "before" | "after"): Column<SpecChange> => ({
    title,
    type: "code",
    cell: ({ [side]: value }) =>
      value ? (
        <span class="spec-value">{isRevealed ? value.text : value.masked}</span>
      ) : (
        <span class="quiet">–</span>
      ),
  });
  const values = props.isRollback
    ? [column("Current", "after"), column("After the rollback", "before")]
    : [column("Previous", "before"), column("Current", "after")];
  const hasCredentials = props.changes.some(({ before, after }) =>
    [before, after].some((value) => value?.text !== value?.masked),
  );
  return (
    <Table
      label="changes"
      rows={props.changes.map((change, index) => ({ ...change, id: String(index) }))}
      columns={[{ title: "Field", type: "text", cell: ({ field }) => field }, ...values]}
      id={({ id }) => id}
      toolbar={
        hasCredentials ? (
          <Checkbox label="Reveal credentials" isChecked={isRevealed} onChange={setRevealed} />
        ) : undefined
      }
      empty={<Empty title="The previous spec is the same as the current spec" />}
    />
  );
}

export function ServiceHistory(props: {
  id: string;
  details: Result<ServiceDetails>;
  state: string;
}) {
  const show = ({ changes }: ServiceDetails) =>
    changes ? (
      <SpecChanges changes={changes} />
    ) : (
      <Empty title="No previous spec">The next update's changes will appear here.</Empty>
    );
  return (
    <>
      <Card title="Changes from the previous spec">
        <Loaded result={props.details} show={show} />
      </Card>
      <Card title="Events">
        <Events about={props.id} since={EVENTS_SINCE} state={props.state} />
      </Card>
    </>
  );
}
