/** @jsxImportSource hono/jsx/dom */
/** The stack editor's cards for variables and referenced files, and its uploads. */
import { useRef, useState } from "hono/jsx/dom";
import { reasonOf } from "../../../../../core/errors.ts";
import type { EnvUpload, Upload } from "../../messages/stacks.ts";
import {
  ask,
  Button,
  Card,
  Dialog,
  Empty,
  KeyValueEditor,
  Notice,
  Table,
  TextField,
} from "../ui/index.ts";
import { Warnings } from "../widgets/plan.tsx";
import { base64Of, type Content, type Draft, REFERENCE_KINDS, textContent } from "./stack-draft.ts";

/** The console's server accepts requests of 4 MiB, and base64 adds a third. */
const UPLOAD_BYTES_MAX = 2 * 1024 * 1024;

export type DraftProps = {
  draft: Draft;
  update: (change: (draft: Draft) => Partial<Draft>) => void;
};

export function post(path: string, body: unknown): Promise<unknown> {
  return ask(path, { method: "POST", body: JSON.stringify(body) });
}

/** `onProblem` gets the reason why the upload failed, or an empty string after success. */
export function UploadButton(props: {
  label: string;
  onUpload: (upload: Upload) => Promise<void> | void;
  onProblem: (problem: string) => void;
}) {
  const input = useRef<HTMLInputElement>(null);
  const read = async () => {
    const file = input.current?.files?.[0];
    if (!file || !input.current) return;
    // Otherwise choosing the same file again would not be a change.
    input.current.value = "";
    try {
      if (file.size > UPLOAD_BYTES_MAX)
        throw new Error(`Cannot upload ${file.name}: it is larger than 2 MiB`);
      const base64 = base64Of(new Uint8Array(await file.arrayBuffer()));
      await props.onUpload({ name: file.name, base64 });
      props.onProblem("");
    } catch (error) {
      props.onProblem(reasonOf(error));
    }
  };
  return (
    <>
      <Button label={props.label} onClick={() => input.current?.click()} />
      <input ref={input} type="file" hidden onChange={() => void read()} />
    </>
  );
}

export function Variables({ draft, update }: DraftProps) {
  const [problem, setProblem] = useState("");
  const [warnings, setWarnings] = useState<string[]>([]);
  const hidden = draft.source.variables.filter(({ value }) => value === undefined);
  const load = async (upload: Upload) => {
    const response = (await post("uploads/variables", upload)) as EnvUpload;
    setWarnings(response.warnings);
    update((last) => {
      const [shown, others] = [new Map<string, string>(), new Map(last.hidden)];
      for (const { key, value } of last.pairs) shown.set(key, value);
      for (const [name, value] of Object.entries(response.variables)) {
        const isHidden = value !== "" && hidden.some((variable) => variable.name === name);
        (isHidden ? others : shown).set(name, value);
      }
      return { pairs: [...shown].map(([key, value]) => ({ key, value })), hidden: others };
    });
  };
  return (
    <Card
      title="Variables"
      actions={<UploadButton label="Upload .env" onUpload={load} onProblem={setProblem} />}
    >
      {problem === "" ? null : <Notice level="critical">{problem}</Notice>}
      <Warnings warnings={warnings} />
      <p class="quiet">{"The values of ${NAME} in the Compose files."}</p>
      <KeyValueEditor
        noun="variable"
        pairs={draft.pairs}
        onChange={(pairs) => update(() => ({ pairs }))}
      />
      {hidden.map(({ name, isSecret }) => (
        <TextField
          key={name}
          type="password"
          label={`New value of ${name}`}
          hint={
            isSecret
              ? "The data of a secret is never shown. Leave this empty to keep it."
              : "No service uses this value, so it is not stored. Enter it if your edit needs it."
          }
          value={draft.hidden.get(name) ?? ""}
          onChange={(value) =>
            update((last) => ({ hidden: new Map(last.hidden).set(name, value) }))
          }
        />
      ))}
    </Card>
  );
}

export function References(
  props: DraftProps & { onEdit: (path: string) => void; onSupply: (path: string) => void },
) {
  const { draft, update, onEdit, onSupply } = props;
  const stored = new Map(draft.source.references.map((file) => [file.name, file]));
  const revert = (path: string) =>
    update((last) => ({ contents: new Map([...last.contents].filter(([key]) => key !== path)) }));
  const actions = (path: string) => (
    <>
      {editableText(draft, path) === undefined ? null : (
        <Button label="Edit" onClick={() => onEdit(path)} />
      )}
      {draft.contents.has(path) ? (
        <Button label={stored.has(path) ? "Revert" : "Remove"} onClick={() => revert(path)} />
      ) : (
        <Button label="Replace" onClick={() => onSupply(path)} />
      )}
    </>
  );
  const useOf = (path: string) => {
    const kind = stored.get(path)?.kind;
    if (kind === undefined) return "New file";
    return `${REFERENCE_KINDS[kind]}${draft.contents.has(path) ? " (changed)" : ""}`;
  };
  return (
    <Card
      title="Referenced files"
      actions={<Button label="Add file" onClick={() => onSupply("")} />}
    >
      <Table
        label="referenced files"
        rows={[...new Set([...stored.keys(), ...draft.contents.keys()])]}
        id={(path) => path}
        sortBy="Path"
        pageSize={10}
        empty={
          <Empty title="No referenced files">
            Add the files that secrets, configs and env_file refer to.
          </Empty>
        }
        columns={[
          { title: "Path", type: "text", value: (path) => path },
          { title: "Used as", isMinor: true, value: useOf },
          { title: "Actions", type: "actions", cell: actions },
        ]}
      />
    </Card>
  );
}

/** Returns the text of a referenced file, or undefined for a stored secret or an upload. */
export function editableText({ source, contents }: Draft, path: string): string | undefined {
  return (contents.get(path) ?? source.references.find(({ name }) => name === path))?.text;
}

/** Asks for the contents of a referenced file, and for its path if `path` is empty. */
export function SupplyDialog(props: {
  path: string;
  onSupply: (path: string, content: Content) => void;
  onClose: () => void;
}) {
  const { onSupply, onClose } = props;
  const [path, setPath] = useState(props.path);
  const [text, setText] = useState("");
  const [upload, setUpload] = useState<Upload | undefined>(undefined);
  const [problem, setProblem] = useState("");
  const isReady = path !== "" && (upload !== undefined || text !== "");
  const choose = (chosen: Upload) => {
    setUpload(chosen);
    setPath((last) => last || chosen.name);
  };
  const submit = () => {
    if (!isReady) return;
    onSupply(path, upload ? { base64: upload.base64 } : textContent(text));
    onClose();
  };
  const footer = (
    <>
      <Button label="Cancel" onClick={onClose} />
      <button type="submit" class="button primary" disabled={!isReady}>
        Use this file
      </button>
    </>
  );
  return (
    <Dialog
      title={props.path === "" ? "Add a file" : `Contents of ${props.path}`}
      footer={footer}
      onSubmit={submit}
      onClose={onClose}
    >
      {props.path === "" ? (
        <TextField
          label="Path"
          hint="As written in the Compose file, such as ./db_password.txt"
          value={path}
          onChange={setPath}
        />
      ) : null}
      {upload ? (
        <p>{`Uploaded ${upload.name}.`}</p>
      ) : (
        <TextField label="Text" type="multiline" value={text} onChange={setText} />
      )}
      <div>
        <UploadButton label="Upload a file" onUpload={choose} onProblem={setProblem} />
      </div>
      {problem === "" ? null : <Notice level="critical">{problem}</Notice>}
    </Dialog>
  );
}
