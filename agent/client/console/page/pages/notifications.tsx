/** @jsxImportSource hono/jsx/dom */
/** The page of notification destinations and silences. */
import { useState } from "hono/jsx/dom";
import { describeMatch } from "../../../../../core/objects/notification.ts";
import type { Status } from "../../../../features/monitoring/health/alert.ts";
import {
  DESTINATION_TYPES,
  type DestinationInfo,
  type DestinationRequest,
  type DestinationType,
  type SilenceInfo,
} from "../../../../specs/notifications.ts";
import {
  ActionButton,
  ActionDialog,
  Badge,
  Card,
  DialogButton,
  Empty,
  Loaded,
  Page,
  SelectField,
  session,
  Table,
  TextField,
  Time,
  useEvery,
} from "../ui/index.ts";

const PERIOD_MS = 5_000;
const TYPES: Record<DestinationType, { title: string; url: string }> = {
  webhook: { title: "Webhook", url: "Receives each notification as JSON." },
  slack: { title: "Slack-compatible", url: "The incoming webhook's URL." },
  ntfy: { title: "ntfy", url: "The topic's URL." },
  alertmanager: { title: "Alertmanager", url: "The base URL, such as http://monitor:9093." },
  heartbeat: { title: "Heartbeat", url: "Requested every minute while the cluster has quorum." },
};
const STATES: Record<DestinationInfo["state"], Status> = {
  ok: { level: "healthy", label: "Delivered" },
  failing: { level: "critical", label: "Failing" },
  unused: { level: "inactive", label: "Not used yet" },
};

export function NotificationsPage() {
  const isAdmin = session.access === "all" && !session.stacks;
  const destinations = useEvery<DestinationInfo[]>(isAdmin ? "destinations" : undefined, PERIOD_MS);
  const silences = useEvery<SilenceInfo[]>("silences", PERIOD_MS);
  const add = (
    <DialogButton
      label="Add destination"
      role="all"
      tone="primary"
      dialog={(close) => <AddDestination onClose={close} />}
    />
  );
  return (
    <Page
      title="Notifications"
      description="The cluster sends a message when an alert starts and when it is resolved."
      actions={isAdmin ? add : null}
    >
      <Card title="Destinations">
        {isAdmin ? (
          <Loaded result={destinations} show={(rows) => <Destinations rows={rows} />} />
        ) : (
          <Empty title="Only admins can see and change destinations" />
        )}
      </Card>
      <Card title="Silences">
        <Loaded result={silences} show={(rows) => <Silences rows={rows} />} />
      </Card>
    </Page>
  );
}

function filterText({ type, minSeverity, stacks, intervalSeconds }: DestinationInfo): string {
  if (type === "heartbeat") return `A request every ${intervalSeconds} s`;
  const severity = minSeverity === "critical" ? "Critical alerts" : "All alerts";
  return stacks ? `${severity} of ${stacks.join(", ")}` : severity;
}

function Destinations({ rows }: { rows: readonly DestinationInfo[] }) {
  return (
    <Table
      label="destinations"
      rows={rows}
      id={({ name }) => name}
      sortBy="Name"
      empty={
        <Empty title="No destinations">
          Nobody is notified of alerts until you add a destination.
        </Empty>
      }
      columns={[
        { title: "Name", value: ({ name }) => name },
        {
          title: "Status",
          value: ({ state }) => state,
          cell: ({ state }) => <Badge {...STATES[state]} />,
        },
        { title: "Type", isMinor: true, value: ({ type }) => TYPES[type].title },
        { title: "Receives", type: "text", isMinor: true, value: filterText },
        {
          title: "Last delivery",
          isMinor: true,
          value: (row) => row.lastDeliveryAtMs,
          cell: (row) => <Time atMs={row.lastDeliveryAtMs} />,
        },
        {
          title: "Error",
          type: "text",
          isMinor: true,
          value: ({ state, lastError }) => (state === "failing" ? lastError?.message : undefined),
        },
        {
          title: "Actions",
          type: "actions",
          cell: ({ name }) => <DestinationActions name={name} />,
        },
      ]}
    />
  );
}

function DestinationActions({ name }: { name: string }) {
  return (
    <>
      <ActionButton
        label="Test"
        title={`Test ${name}`}
        role="all"
        action={{ do: "test-destination", name }}
        done={`${name} accepted the test`}
      >
        <p>The cluster sends a test notification to this destination.</p>
      </ActionButton>
      <ActionButton
        label="Remove"
        title={`Remove ${name}`}
        role="all"
        tone="danger"
        action={{ do: "remove-destination", name }}
        done={`Removed ${name}`}
      >
        <p>The destination gets no more notifications. Its URL and credentials are deleted.</p>
      </ActionButton>
    </>
  );
}

function AddDestination({ onClose }: { onClose: () => void }) {
  const [name, setName] = useState("");
  const [type, setType] = useState<DestinationType>("webhook");
  const [url, setUrl] = useState("");
  const [token, setToken] = useState("");
  const [minSeverity, setMinSeverity] = useState<"warning" | "critical">("warning");
  const destination: DestinationRequest = {
    type,
    url: url.trim(),
    ...(token === "" ? {} : { token }),
    ...(type === "heartbeat" ? {} : { minSeverity }),
  };
  return (
    <ActionDialog
      title="Add destination"
      label="Add"
      action={
        name === "" || destination.url === ""
          ? undefined
          : { do: "add-destination", name, destination }
      }
      done={`Added ${name}`}
      onClose={onClose}
    >
      <TextField label="Name" value={name} onChange={setName} />
      <SelectField
        label="Type"
        value={type}
        options={DESTINATION_TYPES.map((option) => [option, TYPES[option].title] as const)}
        onChange={setType}
      />
      <TextField label="URL" hint={TYPES[type].url} value={url} onChange={setUrl} />
      <TextField
        label="Bearer token"
        type="password"
        hint="Optional"
        value={token}
        onChange={setToken}
      />
      {type === "heartbeat" ? null : (
        <SelectField
          label="Send"
          value={minSeverity}
          options={[
            ["warning", "All alerts"],
            ["critical", "Critical alerts"],
          ]}
          onChange={setMinSeverity}
        />
      )}
      <p class="quiet">
        The URL and token are stored encrypted and are never shown again. For headers, a private CA
        or a stack filter, see <code>shoal help monitoring</code>.
      </p>
    </ActionDialog>
  );
}

function Silences({ rows }: { rows: readonly SilenceInfo[] }) {
  return (
    <Table
      label="silences"
      rows={rows}
      id={({ id }) => id}
      sortBy="Ends"
      empty={
        <Empty title="No silences">
          To stop the notifications of an alert for a while, open its details and choose Silence.
        </Empty>
      }
      columns={[
        { title: "Matches", type: "text", value: describeMatch },
        {
          title: "Ends",
          value: ({ endsAtMs }) => endsAtMs,
          cell: ({ endsAtMs }) => <Time atMs={endsAtMs} />,
        },
        { title: "Author", isMinor: true, value: ({ author }) => author },
        { title: "Comment", type: "text", isMinor: true, value: ({ comment }) => comment },
        {
          title: "Actions",
          type: "actions",
          cell: (silence) => (
            <ActionButton
              label="End"
              title="End silence"
              role="run"
              action={{ do: "unsilence", id: silence.id }}
              done="Silence ended"
            >
              <p>{`Notifications resume for ${describeMatch(silence)}.`}</p>
            </ActionButton>
          ),
        },
      ]}
    />
  );
}
