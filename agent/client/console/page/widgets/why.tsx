/** @jsxImportSource hono/jsx/dom */
/** Shows the output of `shoal why` for a service or task. */
import { REPORT_TEXTS } from "../../../../../core/frozen.ts";
import { listText, plural } from "../../../../../core/text.ts";
import {
  type Column,
  Loaded,
  Notice,
  Table,
  timeText,
  useResponse,
  useTicks,
} from "../ui/index.ts";

type Verdict = { hostname: string; reasons: { text: string; fix: string }[] };
/** The fields of GET /shoal/v1/why that this component shows. The other fields appear elsewhere on the page. */
type Report = {
  summary: string;
  notes: string[];
  pending: { tasks: string[]; reason: string; nodes: Verdict[] }[];
};
type Obstacle = { text: string; fix: string; nodes: string[] };

const NAMES_MAX = 3;
const NOTES_MAX = 10;
const GROUPS_MAX = 5;
/** Some notes change without a change of state, such as the seconds until a restart. */
const RELOAD_MS = 10_000;

const COLUMNS: Column<Obstacle>[] = [
  {
    title: "Nodes",
    type: "text",
    cell: ({ nodes }) => listText(nodes, NAMES_MAX),
  },
  { title: "Obstacle", type: "text", cell: ({ text }) => text },
  { title: "Suggested fix", type: "text", cell: ({ fix }) => fix },
];

/** Groups the nodes by the reason why they cannot run the task. The fix is that of a group's first node. */
function obstaclesOf(verdicts: readonly Verdict[]): Obstacle[] {
  const byText = new Map<string, Obstacle>();
  for (const { hostname, reasons } of verdicts) {
    for (const reason of reasons) {
      const obstacle = byText.get(reason.text) ?? { ...reason, nodes: [] };
      obstacle.nodes.push(hostname);
      byText.set(reason.text, obstacle);
    }
  }
  return [...byText.values()];
}

/** Adapts the report's text, which is written for a terminal: drops the IDs from task names, and shows local times. */
function readable(text: string): string {
  return text
    .replace(/(?<=\w)\.[a-z0-9]{25}\b(?!\.\w)/g, "")
    .replace(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, (time) =>
      Number.isNaN(Date.parse(time)) ? time : timeText(Date.parse(time)),
    );
}

/** The update's progress has its own card. */
function withoutUpdateNote(report: Report): Report {
  const notes = report.notes.filter((note) => !note.startsWith(REPORT_TEXTS.updateNotePrefix));
  return { ...report, notes };
}

/** Shows the diagnosis of a service or task, and reloads it whenever `state` changes. */
export function Why({ id, state }: { id: string; state: string }) {
  const tick = useTicks(RELOAD_MS);
  const result = useResponse<Report>(`why/${encodeURIComponent(id)}`, `${state} ${tick}`);
  const show = ({ summary, notes, pending }: Report) => (
    <div class="why">
      <p>{readable(summary)}.</p>
      {notes.length === 0 ? null : (
        <ul>
          {notes.slice(0, NOTES_MAX).map((note, index) => (
            <li key={String(index)}>{readable(note)}</li>
          ))}
          {notes.length > NOTES_MAX ? (
            <li>{plural(notes.length - NOTES_MAX, "more note")}</li>
          ) : null}
        </ul>
      )}
      {pending.slice(0, GROUPS_MAX).map(({ reason, nodes }, index) => (
        <div class="why" key={String(index)}>
          <Notice>{reason}</Notice>
          {nodes.some(({ reasons }) => reasons.length > 0) ? (
            <Table
              label="scheduling obstacles"
              rows={obstaclesOf(nodes)}
              columns={COLUMNS}
              id={({ text }) => text}
              pageSize={5}
            />
          ) : null}
        </div>
      ))}
      {pending.length > GROUPS_MAX ? (
        <p class="quiet">{`${plural(pending.length - GROUPS_MAX, "more group")} of tasks cannot be scheduled.`}</p>
      ) : null}
    </div>
  );
  return <Loaded result={result} show={(report) => show(withoutUpdateNote(report))} />;
}
