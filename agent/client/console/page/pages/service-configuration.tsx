/** @jsxImportSource hono/jsx/dom */
/** A service's Configuration tab. The API omits registry credentials and the contents of secrets for every role. */
import { type Child, useState } from "hono/jsx/dom";
import type { Int64 } from "../../../../../core/objects/int64.ts";
import type { ServiceSpec, UpdateConfig } from "../../../../../core/objects/service.ts";
import type { ContainerSpec, TaskSpec } from "../../../../../core/objects/task.ts";
import { sizeText } from "../../../../../core/text.ts";
import { maskSpec, splitVariable } from "../../../../specs/mask-credentials.ts";
import type { ServiceDetails } from "../../messages/services.ts";
import {
  Button,
  Card,
  Checkbox,
  Code,
  type Column,
  Columns,
  Facts,
  href,
  may,
  Table,
  Tag,
} from "../ui/index.ts";

type Mount = { Type?: string; Source?: string; Target?: string; ReadOnly?: boolean };
type FileReference = {
  SecretName?: string;
  ConfigID?: string;
  ConfigName?: string;
  File?: { Name: string; Mode?: number };
};

export function ServiceConfiguration({ details }: { details: ServiceDetails }) {
  const [isRevealed, setRevealed] = useState(false);
  const [isRawShown, setRawShown] = useState(false);
  const masked = maskSpec(details.effectiveSpec);
  const hasCredentials = JSON.stringify(masked) !== JSON.stringify(details.effectiveSpec);
  const spec = isRevealed ? details.effectiveSpec : masked;
  const template = spec.TaskTemplate;
  const container = template.ContainerSpec;
  const reveal = (
    <Checkbox label="Reveal credentials" isChecked={isRevealed} onChange={setRevealed} />
  );
  return (
    <>
      <Card title="Environment" actions={hasCredentials ? reveal : null}>
        <NamedValues label="variables" rows={(container.Env ?? []).map(splitVariable)} />
      </Card>
      <ContainerCard container={container} />
      <Columns>
        <MountsCard mounts={container.Mounts ?? []} />
        <NetworksCard networks={template.Networks ?? []} names={details.networkNames} />
      </Columns>
      <Columns>
        <FilesCard kind="Secret" files={container.Secrets ?? []} />
        <FilesCard kind="Config" files={container.Configs ?? []} />
      </Columns>
      <Columns>
        <ResourcesCard resources={template.Resources} />
        <PlacementCard placement={template.Placement} />
      </Columns>
      <Columns>
        <HealthCheckCard check={container.Healthcheck} />
        <RestartCard policy={template.RestartPolicy} />
      </Columns>
      <UpdateCard spec={spec} />
      <Card title="Service labels">
        <NamedValues label="service labels" rows={labelRows(spec.Labels)} />
      </Card>
      <Card title="Container labels">
        <NamedValues label="container labels" rows={labelRows(container.Labels)} />
      </Card>
      <Card
        title="Raw spec"
        actions={
          <Button
            label={isRawShown ? "Hide JSON" : "Show JSON"}
            onClick={() => setRawShown(!isRawShown)}
          />
        }
      >
        {isRawShown ? (
          <Code
            label="Spec as JSON"
            text={JSON.stringify(isRevealed ? details.spec : maskSpec(details.spec), null, 2)}
          />
        ) : null}
      </Card>
    </>
  );
}

/** A table of a spec's list, whose items need not be unique. An empty list takes one line. */
function List<T>(props: { label: string; rows: readonly T[]; columns: readonly Column<T>[] }) {
  const ids = new Map(props.rows.map((row, index) => [row, String(index)]));
  return (
    <Table
      {...props}
      id={(row) => ids.get(row) ?? ""}
      empty={<p class="quiet">{`No ${props.label}`}</p>}
    />
  );
}

type NamedValue = { name: string; value: string | undefined };

function labelRows(labels: Record<string, string> = {}): NamedValue[] {
  return Object.entries(labels).map(([name, value]) => ({ name, value }));
}

function NamedValues(props: { label: string; rows: readonly NamedValue[] }) {
  const cell = ({ value }: NamedValue) =>
    value ? (
      <span class="spec-value">{value}</span>
    ) : (
      <span class="quiet">{value === undefined ? "(no value)" : "(empty)"}</span>
    );
  const columns: Column<NamedValue>[] = [
    { title: "Name", type: "code", value: ({ name }) => name },
    { title: "Value", type: "code", cell },
  ];
  return (
    <div class="named-values">
      <List {...props} columns={columns} />
    </div>
  );
}

/** Quotes the words as for a shell, so that their boundaries are visible. */
function commandText(words: readonly string[]): string {
  return words
    .map((word) => (/^[\w@%+=:,./•-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`))
    .join(" ");
}

function tags(values: readonly string[] | undefined): Child {
  return values?.length
    ? values.map((value, index) => <Tag key={String(index)}>{value}</Tag>)
    : undefined;
}

/** Formats a duration without rounding it. Zero means that the spec does not set it. */
function nanosecondsText(duration: Int64 | undefined): string | undefined {
  const ns = Number(duration);
  if (!ns) return undefined;
  return ns % 60e9 === 0 ? `${ns / 60e9} min` : `${ns / 1e9} s`;
}

function ContainerCard({ container }: { container: ContainerSpec }) {
  const { Image, Command, Args } = container;
  const rows = [
    { name: "Image", value: Image },
    { name: "Entrypoint", value: Command?.length ? commandText(Command) : undefined },
    { name: "Command", value: Args?.length ? commandText(Args) : undefined },
  ];
  return (
    <Card title="Container">
      <div class="wide-facts">
        <Facts
          facts={rows.map(({ name, value }) => [
            name,
            value === undefined ? "The image's default" : <code class="spec-value">{value}</code>,
          ])}
        />
      </div>
      <Facts
        facts={[
          ["User", container.User || undefined],
          ["Working directory", container.Dir || undefined],
          ["Hostname", container.Hostname || undefined],
          ["Root file system", container.ReadOnly ? "Read-only" : "Writable"],
          ["Stop signal", container.StopSignal || undefined],
          ["Stop grace period", nanosecondsText(container.StopGracePeriod)],
          ["Added capabilities", tags(container.CapabilityAdd)],
          ["Dropped capabilities", tags(container.CapabilityDrop)],
        ]}
      />
    </Card>
  );
}

function MountsCard({ mounts }: { mounts: readonly Mount[] }) {
  const columns: Column<Mount>[] = [
    { title: "Type", isMinor: true, cell: ({ Type = "bind" }) => Type },
    {
      title: "Source",
      type: "code",
      cell: ({ Type, Source }) =>
        // A templated name stands for one volume per task.
        Type === "volume" && Source && !Source.includes("{{") ? (
          <a href={href("volume", Source)}>{Source}</a>
        ) : (
          Source || "–"
        ),
    },
    { title: "Target", type: "code", cell: ({ Target }) => Target },
    { title: "Mode", cell: ({ ReadOnly }) => (ReadOnly ? "ro" : "rw") },
  ];
  return (
    <Card title="Mounts">
      <List label="mounts" rows={mounts} columns={columns} />
    </Card>
  );
}

type Attachment = NonNullable<TaskSpec["Networks"]>[number];

function NetworksCard(props: { networks: readonly Attachment[]; names: Record<string, string> }) {
  const columns: Column<Attachment>[] = [
    { title: "Network", type: "text", cell: ({ Target }) => props.names[Target] ?? Target },
    { title: "Aliases", type: "text", cell: ({ Aliases }) => tags(Aliases) },
  ];
  return (
    <Card title="Networks">
      <List label="networks" rows={props.networks} columns={columns} />
    </Card>
  );
}

function FilesCard({
  kind,
  files,
}: {
  kind: "Secret" | "Config";
  files: readonly FileReference[];
}) {
  const page = `${kind.toLowerCase()}s`;
  const directory = kind === "Secret" ? "/run/secrets/" : "/";
  const columns: Column<FileReference>[] = [
    {
      title: kind,
      type: "text",
      // Only a deployer may list secrets and configs.
      cell: ({ [`${kind}Name` as const]: name, ConfigID }) =>
        may("steer") ? <a href={ConfigID ? href(page, ConfigID) : href(page)}>{name}</a> : name,
    },
    {
      title: "Path",
      type: "code",
      cell: ({ File }) => (!File || File.Name.startsWith("/") ? File?.Name : directory + File.Name),
    },
    { title: "Mode", isMinor: true, cell: ({ File }) => File?.Mode?.toString(8).padStart(4, "0") },
  ];
  return (
    <Card title={`${kind}s`}>
      <List label={page} rows={files} columns={columns} />
    </Card>
  );
}

function ResourcesCard({ resources }: { resources: TaskSpec["Resources"] }) {
  const { Limits, Reservations } = resources ?? {};
  const cpus = (nano: Int64 = 0) => (Number(nano) > 0 ? String(Number(nano) / 1e9) : "None");
  const memory = (bytes: Int64 = 0) => (Number(bytes) > 0 ? sizeText(Number(bytes)) : "None");
  return (
    <Card title="Resources">
      <Facts
        facts={[
          ["CPU reservation", cpus(Reservations?.NanoCPUs)],
          ["CPU limit", cpus(Limits?.NanoCPUs)],
          ["Memory reservation", memory(Reservations?.MemoryBytes)],
          ["Memory limit", memory(Limits?.MemoryBytes)],
          ["Process limit", Limits?.Pids || undefined],
        ]}
      />
    </Card>
  );
}

function PlacementCard({ placement = {} }: { placement: TaskSpec["Placement"] }) {
  const { Constraints, Preferences, MaxReplicas, Platforms } = placement;
  const platforms = Platforms?.map(
    ({ OS, Architecture }) => `${OS || "any"}/${Architecture || "any"}`,
  );
  return (
    <Card title="Placement">
      <Facts
        facts={[
          ["Constraints", tags(Constraints) ?? "None"],
          ["Spread over", tags(Preferences?.map(({ Spread }) => Spread.SpreadDescriptor))],
          ["Replicas per node", MaxReplicas ? `At most ${MaxReplicas}` : "No limit"],
          ["Platforms", tags(platforms && [...new Set(platforms)])],
        ]}
      />
    </Card>
  );
}

function HealthCheckCard({ check = {} }: { check: ContainerSpec["Healthcheck"] }) {
  const [type, ...words] = check.Test ?? [];
  const command = type === "CMD-SHELL" ? words.join(" ") : commandText(words);
  return (
    <Card title="Health check">
      {type === undefined || type === "NONE" ? (
        <p class="quiet">{type ? "Disabled" : "The image's health check, if it has one"}</p>
      ) : (
        <code class="spec-value">{command}</code>
      )}
      <Facts
        facts={[
          ["Interval", nanosecondsText(check.Interval)],
          ["Timeout", nanosecondsText(check.Timeout)],
          ["Retries", check.Retries || undefined],
          ["Start period", nanosecondsText(check.StartPeriod)],
          ["Start interval", nanosecondsText(check.StartInterval)],
        ]}
      />
    </Card>
  );
}

function RestartCard({ policy = {} }: { policy: TaskSpec["RestartPolicy"] }) {
  return (
    <Card title="Restart policy">
      <Facts
        facts={[
          ["Condition", policy.Condition],
          ["Delay", nanosecondsText(policy.Delay) ?? "None"],
          ["Attempts", policy.MaxAttempts ? `At most ${policy.MaxAttempts}` : "No limit"],
          ["Window", nanosecondsText(policy.Window)],
        ]}
      />
    </Card>
  );
}

const UPDATE_COLUMNS: Column<UpdateConfig & { title: string }>[] = [
  { title: "Operation", cell: ({ title }) => title },
  { title: "Parallelism", cell: ({ Parallelism }) => Parallelism || "All at once" },
  { title: "Order", cell: ({ Order }) => Order },
  { title: "Delay", cell: ({ Delay }) => nanosecondsText(Delay) ?? "None" },
  { title: "Monitor", cell: ({ Monitor }) => nanosecondsText(Monitor) },
  { title: "On failure", cell: ({ FailureAction }) => FailureAction },
  { title: "Tolerated failure ratio", cell: ({ MaxFailureRatio = 0 }) => String(MaxFailureRatio) },
];

/** A job has no update policy. */
function UpdateCard({ spec }: { spec: ServiceSpec }) {
  if (!spec.UpdateConfig) return null;
  const rows = [
    { title: "Update", ...spec.UpdateConfig },
    { title: "Rollback", ...spec.RollbackConfig },
  ];
  return (
    <Card title="Update policy">
      <List label="update policies" rows={rows} columns={UPDATE_COLUMNS} />
    </Card>
  );
}
