/** @jsxImportSource hono/jsx/dom */
/** The lists of secrets and configs, and the page of one config. The API never returns a secret's data. */
import { useState } from "hono/jsx/dom";
import { reasonOf } from "../../../../../core/errors.ts";
import { capitalize, sizeText } from "../../../../../core/text.ts";
import type { Status } from "../../../../features/monitoring/health/alert.ts";
import { isAtLeast, roleDeniedMessage } from "../../../../specs/access.ts";
import type { ConfigContent, DataKind, DataObject } from "../../messages/resources.ts";
import {
  ActionDialog,
  Badge,
  Card,
  Code,
  type Column,
  Dialog,
  DialogButton,
  Empty,
  Facts,
  Field,
  href,
  LinkButton,
  Loaded,
  navigate,
  NotFound,
  Notice,
  Page,
  SelectField,
  session,
  statusRank,
  store,
  Table,
  TextField,
  Time,
  useEvery,
  useResponse,
} from "../ui/index.ts";
import { Links, serviceLink, StackLink } from "../widgets/resource-links.tsx";
import { base64Of } from "./stack-draft.ts";

/** The Docker API lists configs with their data, so the list is expensive. */
const POLL_MS = 30_000;
const USERS_SHOWN_MAX = 50;
const CONFIGS = { title: "Configs", to: href("configs") };

const KINDS = {
  secret: {
    bytesMax: 512_000,
    description: "Secrets are stored encrypted. Only the tasks that use them can read their data.",
  },
  config: {
    bytesMax: 1_024_000,
    description: "Files that the cluster mounts into tasks. Their data cannot be changed.",
  },
};

const mayList = () => isAtLeast(session.access, "steer");
const useDataObjects = (kind: DataKind) =>
  useEvery<DataObject[]>(mayList() ? `data?kind=${kind}` : undefined, POLL_MS);

function dataStatus({ users }: DataObject): Status {
  return users.length > 0
    ? { level: "healthy", label: "In use" }
    : { level: "inactive", label: "Unused" };
}

function Denied({ kind }: { kind: DataKind }) {
  return (
    <Page title={`${capitalize(kind)}s`}>
      <Card>
        <Empty title={`Your role cannot list ${kind}s`}>
          {roleDeniedMessage(session, `listing ${kind}s`, "steer")}
        </Empty>
      </Card>
    </Page>
  );
}

export function DataPage({ kind }: { kind: DataKind }) {
  const result = useDataObjects(kind);
  if (!mayList()) return <Denied kind={kind} />;
  const size: Column<DataObject> = {
    title: "Size",
    type: "number",
    isMinor: true,
    value: ({ sizeBytes }) => sizeBytes,
    cell: ({ sizeBytes = 0 }) => sizeText(sizeBytes),
  };
  const columns: Column<DataObject>[] = [
    {
      title: "Name",
      type: "text",
      value: ({ name }) => name,
      cell: ({ id, name }) => (kind === "config" ? <a href={href("configs", id)}>{name}</a> : name),
    },
    {
      title: "Status",
      value: (row) => statusRank(dataStatus(row)),
      cell: (row) => <Badge {...dataStatus(row)} />,
    },
    {
      title: "Used by",
      type: "text",
      isMinor: true,
      cell: ({ users }) => <Links links={users.map(serviceLink)} />,
    },
    {
      title: "Stack",
      isMinor: true,
      value: ({ stack }) => stack,
      cell: ({ stack }) => <StackLink name={stack} />,
    },
    ...(kind === "config" ? [size] : []),
    {
      title: "Created",
      isMinor: true,
      value: ({ createdAtMs }) => createdAtMs,
      cell: ({ createdAtMs }) => <Time atMs={createdAtMs} />,
    },
    { title: "Actions", type: "actions", cell: (row) => <RemoveButton kind={kind} object={row} /> },
  ];
  const create = (
    <DialogButton
      label={`Create ${kind}`}
      role="steer"
      tone="primary"
      dialog={(close) => <CreateDialog kind={kind} onClose={close} />}
    />
  );
  return (
    <Page title={`${capitalize(kind)}s`} description={KINDS[kind].description} actions={create}>
      <Card>
        <Loaded
          result={result}
          show={(rows) => (
            <Table
              label={`${kind}s`}
              rows={rows}
              id={({ id }) => id}
              search={(row) =>
                [
                  row.name,
                  row.stack ?? "",
                  dataStatus(row).label,
                  ...row.users.map(({ name }) => name),
                ].join(" ")
              }
              sortBy="Name"
              empty={
                <Empty title={`No ${kind}s`}>
                  Declare one under <code>{`${kind}s`}</code> in a Compose file, or run{" "}
                  <code>{`docker ${kind} create`}</code>.
                </Empty>
              }
              columns={columns}
            />
          )}
        />
      </Card>
    </Page>
  );
}

function RemoveButton({
  kind,
  object,
  onDone,
}: {
  kind: DataKind;
  object: DataObject;
  onDone?: () => void;
}) {
  const { id, name, stack, users } = object;
  const dialog = (close: () => void) =>
    users.length > 0 ? (
      <Dialog title={`${name} is in use`} onClose={close}>
        <p>
          {`These services use the ${kind}: `}
          <Links links={users.map(serviceLink)} max={USERS_SHOWN_MAX} />.
        </p>
        <p>{`Before you remove it, take it out of their definitions${kind === "secret" ? " and backup labels" : ""}, or remove the services.`}</p>
      </Dialog>
    ) : (
      <ActionDialog
        title={`Remove ${kind} ${name}?`}
        label="Remove"
        tone="danger"
        confirmName={name}
        action={{ do: "remove-data", kind, id }}
        done={`Removed ${kind} ${name}`}
        onDone={() => onDone?.()}
        onClose={close}
      >
        <p>{`No service uses this ${kind}. Its data is deleted permanently, and a rollback to a version that needs it will fail.`}</p>
        {stack === undefined ? null : (
          <p>{`Stack ${stack} removes the ${kind}s of its Compose file by itself, once none of its retained revisions needs them.`}</p>
        )}
      </ActionDialog>
    );
  return <DialogButton label="Remove" role="steer" tone="danger" dialog={dialog} />;
}

function CreateDialog({ kind, onClose }: { kind: DataKind; onClose: () => void }) {
  const stacks = session.stacks ?? [
    "",
    ...new Set([...store.services.values()].flatMap(({ stack }) => stack ?? []).sort()),
  ];
  const [name, setName] = useState("");
  const [stack, setStack] = useState(stacks[0] ?? "");
  const [source, setSource] = useState<"text" | "file">("text");
  const [text, setText] = useState("");
  const [file, setFile] = useState<{ base64: string; problem?: string }>({ base64: "" });
  const sizeProblem = (size: number) =>
    size < KINDS[kind].bytesMax
      ? undefined
      : `The data has ${size} bytes, but a ${kind} must have less than ${KINDS[kind].bytesMax}.`;
  const encode = (bytes: Uint8Array) => {
    const problem = sizeProblem(bytes.length);
    return problem === undefined ? { base64: base64Of(bytes) } : { base64: "", problem };
  };
  const read = async (chosen: File | undefined) => {
    const problem = chosen?.size === 0 ? "The file is empty." : sizeProblem(chosen?.size ?? 0);
    setFile({ base64: "", ...(problem === undefined ? {} : { problem }) });
    if (!chosen || problem !== undefined) return;
    try {
      setFile(encode(new Uint8Array(await chosen.arrayBuffer())));
    } catch (error) {
      setFile({ base64: "", problem: `Cannot read ${chosen.name}: ${reasonOf(error)}` });
    }
  };
  const { base64, problem } = source === "text" ? encode(new TextEncoder().encode(text)) : file;
  const isComplete = name !== "" && base64 !== "";
  return (
    <ActionDialog
      title={`Create a ${kind}`}
      label="Create"
      action={
        isComplete
          ? { do: "create-data", kind, name, base64, ...(stack === "" ? {} : { stack }) }
          : undefined
      }
      done={`Created ${kind} ${name}`}
      onClose={onClose}
    >
      <TextField
        label="Name"
        hint="Up to 64 letters, digits, dots, hyphens and underscores."
        value={name}
        onChange={setName}
      />
      <SelectField
        label="Stack"
        hint="Users who are limited to this stack can use it."
        value={stack}
        options={stacks.map((one) => [one, one || "None"] as const)}
        onChange={setStack}
      />
      <SelectField
        label="Source"
        value={source}
        options={[
          ["text", "Text"],
          ["file", "A file"],
        ]}
        onChange={(value) => {
          setSource(value);
          setFile({ base64: "" });
        }}
      />
      {source === "text" ? (
        <TextField
          label="Data"
          type="multiline"
          hint={`Stored exactly as typed, including a final line break.${kind === "secret" ? " It cannot be shown again." : ""}`}
          problem={problem}
          value={text}
          onChange={setText}
        />
      ) : (
        <Field label="File" problem={problem}>
          <input
            type="file"
            onChange={(event: Event) => void read((event.target as HTMLInputElement).files?.[0])}
          />
        </Field>
      )}
    </ActionDialog>
  );
}

export function ConfigPage({ id }: { id: string }) {
  const list = useDataObjects("config");
  const config = list.response?.find((one) => one.id === id || one.name === id);
  const query = config && new URLSearchParams({ id: config.id }).toString();
  const content = useResponse<ConfigContent>(query && `data/config?${query}`);
  if (!mayList()) return <Denied kind="config" />;
  if (!config) {
    if (list.response) return <NotFound what="Config" parent={CONFIGS} />;
    return (
      <Page title="Config" parents={[CONFIGS]}>
        <Card>
          <Loaded result={list} show={() => null} />
        </Card>
      </Page>
    );
  }
  const actions = (
    <>
      <LinkButton label="Download" to={`data/config/file?${query}`} />
      <RemoveButton kind="config" object={config} onDone={() => navigate("configs")} />
    </>
  );
  return (
    <Page title={config.name} parents={[CONFIGS]} status={dataStatus(config)} actions={actions}>
      <Card>
        <Facts
          facts={[
            ["Used by", <Links links={config.users.map(serviceLink)} max={USERS_SHOWN_MAX} />],
            ["Stack", <StackLink name={config.stack} />],
            ["Size", sizeText(config.sizeBytes ?? 0)],
            ["Created", <Time atMs={config.createdAtMs} />],
          ]}
        />
      </Card>
      <Card title="Content">
        <Loaded result={content} show={(loaded) => <Content {...loaded} />} />
      </Card>
    </Page>
  );
}

function Content({ text, isTemplate, isTruncated }: ConfigContent) {
  if (text === undefined)
    return <Empty title="This config is not text">Download it to see its content.</Empty>;
  return (
    <>
      {isTemplate ? (
        <Notice>This config is a template, which is expanded for each task.</Notice>
      ) : null}
      {isTruncated ? (
        <Notice>{`Only the first ${text.length.toLocaleString("en")} characters are shown. The download has all of them.`}</Notice>
      ) : null}
      <Code label="Content of the config" text={text} />
    </>
  );
}
