/** @jsxImportSource hono/jsx/dom */
/** Shows the output of `shoal why` for a service or task. */
import { useResponse } from "../ui/parts.tsx";

/**
 * The fields of the GET /shoal/v1/why response that this component shows. The other fields appear elsewhere on the
 * page.
 */
type Report = {
  summary: string;
  notes: string[];
  pending: {
    tasks: string[];
    reason: string;
    nodes: { hostname: string; reasons: { text: string; fix: string }[] }[];
  }[];
};
const NODES_MAX = 5;

/** Shows the diagnosis of a service or task, and reloads it whenever `state` changes. */
export function Why({ id, state }: { id: string; state: string }) {
  const { response: report, problem } = useResponse<Report>(`why/${id}`, state);
  if (!report) return <p class="quiet">{problem || "Loading…"}</p>;
  return (
    <div class="why">
      <p>{report.summary}.</p>
      {report.notes.map((note) => (
        <p key={note}>{note}</p>
      ))}
      {report.pending.map((group) => (
        <div key={group.reason}>
          <p>{group.reason}</p>
          <ul>
            {group.nodes.slice(0, NODES_MAX).flatMap(({ hostname, reasons }) =>
              reasons.map(({ text, fix }) => (
                <li key={hostname + text}>
                  <b>{hostname}</b> {text}. <span class="fix">{fix}</span>
                </li>
              )),
            )}
          </ul>
          {group.nodes.length > NODES_MAX ? (
            <p class="quiet">{`and ${group.nodes.length - NODES_MAX} more hosts`}</p>
          ) : null}
        </div>
      ))}
    </div>
  );
}
