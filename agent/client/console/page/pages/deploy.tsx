/** @jsxImportSource hono/jsx/dom */
/** The stack editor. It reviews an edit first, and then deploys exactly the reviewed changes. */
import { useLayoutEffect, useState } from "hono/jsx/dom";
import { reasonOf } from "../../../../../core/errors.ts";
import type {
  Problem,
  Review,
  StackEdit,
  StackPlan,
  StackSource,
  Upload,
} from "../../messages/stacks.ts";
import {
  ActionDialog,
  Button,
  Card,
  Checkbox,
  Columns,
  Dialog,
  href,
  Loaded,
  may,
  navigate,
  Notice,
  Page,
  pairsProblem,
  store,
  TextField,
  useResponse,
} from "../ui/index.ts";
import { type Cursor, type EditorTab, FileEditor } from "../widgets/editor.tsx";
import { Plan, stackUrl } from "../widgets/plan.tsx";
import {
  type DraftProps,
  editableText,
  post,
  References,
  SupplyDialog,
  UploadButton,
  Variables,
} from "./deploy-inputs.tsx";
import {
  composeTabId,
  composeTabs,
  type Content,
  type Draft,
  draftOf,
  drafts,
  editOf,
  isEdited,
  isYaml,
  rebased,
  textContent,
} from "./stack-draft.ts";
import { Comparison } from "./stack.tsx";
import { NO_SOURCE } from "../../model/stack-source.ts";

const STACKS = { title: "Stacks", to: "#stacks" };

/** `name` is the stack to edit, or empty for a new stack. */
export function DeployPage({ name }: { name: string }) {
  const isAllowed = may("steer");
  const result = useResponse<StackSource>(
    isAllowed && name !== "" ? stackUrl(name, "source") : undefined,
  );
  const kept = drafts.get(name);
  // Unsaved edits stay on the screen while the cluster is unreachable.
  const source = kept && isEdited(kept) ? kept.source : name === "" ? NO_SOURCE : result.response;
  const isEditable = source && (source.hasInputs || !source.isProject);
  if (isAllowed && isEditable) return <StackEditor address={name} source={source} />;
  const project = () => (
    <Notice level="warning" title="This revision cannot be edited here">
      It does not store the files of its project. Run "shoal deploy" in the project's directory
      again, after all managers have been upgraded.
    </Notice>
  );
  return (
    <Page {...headingOf(name)}>
      {isAllowed ? (
        <Loaded result={result} show={project} />
      ) : (
        <Notice title="You cannot deploy stacks">
          This requires the deployer role, and a console that was not started with --read-only.
        </Notice>
      )}
    </Page>
  );
}

function headingOf(name: string) {
  return name === ""
    ? { title: "Deploy a stack", parents: [STACKS] }
    : { title: `Edit ${name}`, parents: [STACKS, { title: name, to: href("stack", name) }] };
}

type Reviewed = { plan: StackPlan; edit: StackEdit; stack: string };

function StackEditor({ address, source }: { address: string; source: StackSource }) {
  const [initial] = useState(() => {
    const kept = drafts.get(address);
    const isKept = kept !== undefined && isEdited(kept);
    return { isRestored: isKept, draft: isKept ? kept : draftOf(address, source) };
  });
  const [draft, setDraft] = useState(initial.draft);
  const [isRestored, setRestored] = useState(initial.isRestored);
  const [view, setView] = useState<{ tab: string; cursor?: Cursor }>({ tab: composeTabId(0) });
  const [problems, setProblems] = useState<Problem[]>([]);
  const [conflict, setConflict] = useState<StackSource | undefined>(undefined);
  const [reviewed, setReviewed] = useState<Reviewed | undefined>(undefined);
  const [supplying, setSupplying] = useState<string | undefined>(undefined);
  const [isDiscarding, setDiscarding] = useState(false);
  const [isBusy, setBusy] = useState(false);
  useLayoutEffect(() => void drafts.set(address, initial.draft), []);
  const update: DraftProps["update"] = (change) => {
    const last = drafts.get(address) ?? draft;
    const next = { ...last, ...change(last) };
    drafts.set(address, next);
    setDraft(next);
  };
  const restart = (next: Draft) => {
    update(() => next);
    setConflict(undefined);
    setProblems([]);
    setDiscarding(false);
    setRestored(false);
  };
  const supply = (path: string, content: Content) => {
    // A project's paths are normalized.
    const key = draft.source.isProject ? path.replace(/^\.\//, "") : path;
    update((last) => ({ contents: new Map(last.contents).set(key, content) }));
  };
  const review = async () => {
    const problem = formProblem(draft);
    setProblems(problem === undefined ? [] : [{ text: problem }]);
    if (problem !== undefined) return;
    const [edit, stack] = [editOf(draft), draft.name.trim()];
    setBusy(true);
    setConflict(undefined);
    try {
      const response = (await post(stackUrl(stack, "review"), edit)) as Review;
      if ("plan" in response) setReviewed({ plan: response.plan, edit, stack });
      else if ("problems" in response) setProblems(response.problems);
      else if (address !== "") setConflict(response.conflict);
      else
        setProblems([{ text: `Stack ${stack} exists: choose another name, or edit that stack` }]);
    } catch (error) {
      setProblems([{ text: reasonOf(error) }]);
    }
    setBusy(false);
  };
  const showProblem = ({ file, line, column }: NonNullable<Problem["at"]>) => {
    const index = draft.files.findIndex(({ name }) => name === file);
    if (index >= 0) setView({ tab: composeTabId(index), cursor: { line, column } });
  };
  const addVariable = (key: string) =>
    update(({ pairs }) => ({ pairs: [...pairs, { key, value: "" }] }));
  const edited = isEdited(draft);
  const { base } = draft.source;
  return (
    <Page
      {...headingOf(address)}
      description={base && `Based on revision ${base.revision}`}
      actions={
        <>
          <Button label="Discard edits" isDisabled={!edited} onClick={() => setDiscarding(true)} />
          <Button
            label={isBusy ? "Planning…" : "Review changes"}
            tone="primary"
            isDisabled={isBusy}
            onClick={() => void review()}
          />
        </>
      }
    >
      {isRestored && edited ? (
        <Notice title="Your earlier edits were kept">They have not been deployed.</Notice>
      ) : null}
      <SourceNotice draft={draft} />
      {conflict ? <Conflict draft={draft} current={conflict} onResolve={restart} /> : null}
      {problems.length === 0 ? null : (
        <Notice level="critical" title="The stack cannot be deployed">
          <ul>
            {problems.map(({ text, at, missingFile, missingVariable }, index) => (
              <li key={String(index)}>
                {at ? (
                  <Link text={`${at.file}:${at.line}`} onClick={() => showProblem(at)} />
                ) : null}
                {` ${text} `}
                {missingFile === undefined || draft.contents.has(missingFile) ? null : (
                  <Link text={`Add ${missingFile}`} onClick={() => setSupplying(missingFile)} />
                )}
                {missingVariable === undefined || hasField(draft, missingVariable) ? null : (
                  <Link
                    text={`Add ${missingVariable}`}
                    onClick={() => addVariable(missingVariable)}
                  />
                )}
              </li>
            ))}
          </ul>
        </Notice>
      )}
      {address === "" ? (
        <Card>
          <TextField
            label="Stack name"
            hint="The names of the stack's services, networks and volumes start with it."
            value={draft.name}
            onChange={(name) => update(() => ({ name }))}
          />
        </Card>
      ) : null}
      <Files
        draft={draft}
        update={update}
        problems={problems}
        view={view}
        onSelect={(tab) => setView({ tab })}
      />
      <Columns>
        <Variables draft={draft} update={update} />
        <References
          draft={draft}
          update={update}
          onEdit={(tab) => setView({ tab, cursor: { line: 1, column: 1 } })}
          onSupply={setSupplying}
        />
      </Columns>
      {draft.source.hasInputs ? <Options draft={draft} update={update} /> : null}
      {supplying === undefined ? null : (
        <SupplyDialog path={supplying} onSupply={supply} onClose={() => setSupplying(undefined)} />
      )}
      {reviewed ? (
        <ReviewDialog {...reviewed} address={address} onClose={() => setReviewed(undefined)} />
      ) : null}
      {isDiscarding ? (
        <Dialog
          title="Discard your edits?"
          onClose={() => setDiscarding(false)}
          footer={
            <>
              <Button label="Cancel" onClick={() => setDiscarding(false)} />
              <Button
                label="Discard"
                tone="danger"
                onClick={() => restart(draftOf(address, conflict ?? draft.source))}
              />
            </>
          }
        >
          <p>Your changes to the files and variables have not been deployed, and will be lost.</p>
        </Dialog>
      ) : null}
    </Page>
  );
}

function formProblem({ name, files, pairs, canaryTasks }: Draft): string | undefined {
  if (name.trim() === "") return "Enter a name for the stack.";
  if (!/^\w[\w.-]*$/.test(name.trim()))
    return `The stack name "${name}" is invalid: use letters, digits, "-" and "_".`;
  if (files.every(({ text }) => text.trim() === "")) return "Paste or upload a Compose file.";
  if (!/^(?:[1-9]\d{0,5})?$/.test(canaryTasks))
    return `The number of canary tasks must be a positive whole number, not "${canaryTasks}".`;
  return pairsProblem(pairs);
}

function hasField({ pairs, source }: Draft, name: string): boolean {
  return (
    pairs.some(({ key }) => key === name) ||
    source.variables.some((variable) => variable.name === name && variable.value === undefined)
  );
}

function Link({ text, onClick }: { text: string; onClick: () => void }) {
  return (
    <button type="button" class="problem-link" onClick={onClick}>
      {text}
    </button>
  );
}

/** Says what the cluster does not have, or what an edit cannot change. */
function SourceNotice({ draft: { name, source } }: { draft: Draft }) {
  const { base, hasInputs, built, profiles } = source;
  if (!base) {
    const exists = store.services.values().some(({ stack }) => stack === name.trim());
    return exists ? (
      <Notice level="warning" title={`The cluster does not have the files of ${name}`}>
        Another client, such as "docker stack deploy", created this stack. Supply its Compose files,
        variables and referenced files. The deployment adopts its services, and removes those that
        the files do not define.
      </Notice>
    ) : null;
  }
  if (!hasInputs) {
    return (
      <Notice level="warning" title="The variables and referenced files are not stored">
        {`Enter them again below, or run "shoal stack deploy" in the stack's directory. They are stored from the first deployment after all managers have been upgraded.`}
      </Notice>
    );
  }
  const notes = [
    built.length > 0 &&
      `The images of ${built.join(", ")} were built from source. An edit keeps them, even if you change "build": run "shoal deploy" to build them again.`,
    profiles.length > 0 && `Selected profiles: ${profiles.join(", ")}.`,
  ].filter(Boolean);
  return notes.length === 0 ? null : <Notice>{notes.join("\n")}</Notice>;
}

function Conflict(props: {
  draft: Draft;
  current: StackSource;
  onResolve: (draft: Draft) => void;
}) {
  const { draft, current, onResolve } = props;
  const [isComparing, setComparing] = useState(false);
  const [before, now] = [draft.source.base, current.base];
  const isComparable = before && now && before.id === now.id;
  return (
    <Notice
      level="critical"
      title={
        now
          ? `Revision ${now.revision} was deployed while you were editing`
          : "The stack was removed while you were editing"
      }
    >
      Nothing was deployed. If you keep your edits, the next review shows everything that they would
      change or undo.
      <div class="actions">
        {isComparable ? (
          <Button label="Show its changes" onClick={() => setComparing(true)} />
        ) : null}
        <Button label="Keep my edits" onClick={() => onResolve(rebased(draft, current))} />
      </div>
      {isComparable && isComparing ? (
        <Comparison
          name={draft.name}
          from={before.revision}
          to={now.revision}
          onClose={() => setComparing(false)}
        />
      ) : null}
    </Notice>
  );
}

function Files(
  props: DraftProps & {
    problems: readonly Problem[];
    view: { tab: string; cursor?: Cursor };
    onSelect: (tab: string) => void;
  },
) {
  const { draft, update, problems, view, onSelect } = props;
  const { files, source, contents } = draft;
  const [problem, setProblem] = useState("");
  const [newName, setNewName] = useState<string | undefined>(undefined);
  const setFile = (index: number, fields: { name?: string; text: string }) =>
    update((last) => ({
      files: last.files.map((file, i) => (i === index ? { ...file, ...fields } : file)),
    }));
  const tabs = composeTabs(files).map(
    (tab, index): EditorTab => ({
      ...tab,
      isChanged: source.base !== undefined && tab.text !== source.files[index]?.text,
      problemLines: problems.flatMap(({ at }) => (at?.file === tab.label ? at.line : [])),
      onChange: (text) => setFile(index, { text }),
    }),
  );
  for (const path of new Set([...contents.keys(), view.tab])) {
    const text = editableText(draft, path);
    if (text === undefined) continue;
    const onChange = (next: string) =>
      update((last) => ({ contents: new Map(last.contents).set(path, textContent(next)) }));
    const isChanged = contents.has(path);
    tabs.push({ id: path, label: path, text, isYaml: isYaml(path), isChanged, onChange });
  }
  const current = tabs.find(({ id }) => id === view.tab) ?? tabs[0];
  const index = files.findIndex((_, i) => composeTabId(i) === current?.id);
  const upload = async (file: Upload) => {
    const { text } = (await post("uploads/text", file)) as { text: string };
    if (source.base || index < 0 || files.some(({ name }) => name === file.name))
      current?.onChange?.(text);
    else setFile(index, { name: file.name, text });
  };
  const isNameFree = newName !== "" && !files.some(({ name }) => name === newName);
  const add = () => {
    if (newName === undefined || !isNameFree) return;
    update((last) => ({ files: [...last.files, { name: newName, text: "" }] }));
    onSelect(composeTabId(files.length));
    setNewName(undefined);
  };
  const remove = () => update((last) => ({ files: last.files.toSpliced(index, 1) }));
  const actions = (
    <>
      <UploadButton label="Upload" onUpload={upload} onProblem={setProblem} />
      <Button label="Add Compose file" onClick={() => setNewName("")} />
      {files.length > 1 && index >= 0 ? (
        <Button label={`Remove ${current?.label}`} onClick={remove} />
      ) : null}
    </>
  );
  return (
    <Card title="Compose files" actions={actions}>
      {problem === "" ? null : <Notice level="critical">{problem}</Notice>}
      {/* The key resets the undo histories, because removing a file renumbers the tabs. */}
      <FileEditor
        key={String(files.length)}
        tabs={tabs}
        current={view.tab}
        cursor={view.cursor}
        onSelect={onSelect}
      />
      <small>Tab indents. To leave the editor, press Escape and then Tab. Ctrl+F searches.</small>
      {newName === undefined ? null : (
        <Dialog
          title="Add a Compose file"
          onSubmit={add}
          onClose={() => setNewName(undefined)}
          footer={
            <>
              <Button label="Cancel" onClick={() => setNewName(undefined)} />
              <Button label="Add" tone="primary" isDisabled={!isNameFree} onClick={add} />
            </>
          }
        >
          <TextField
            label="File name"
            hint={
              source.isProject
                ? "The file has an effect only if another file includes or extends it."
                : "The file overrides the earlier files."
            }
            value={newName}
            onChange={setNewName}
          />
        </Dialog>
      )}
    </Card>
  );
}

function Options({ draft, update }: DraftProps) {
  return (
    <Card title="Deployment options">
      <Checkbox
        label="Roll back automatically if the deployment fails"
        isChecked={draft.rollsBack}
        onChange={(rollsBack) => update(() => ({ rollsBack }))}
      />
      <TextField
        type="number"
        label="Canary tasks"
        hint="Update only this many tasks of each changed service, and wait for promotion. Leave this empty to update all tasks."
        value={draft.canaryTasks}
        onChange={(canaryTasks) => update(() => ({ canaryTasks }))}
      />
    </Card>
  );
}

function ReviewDialog(props: Reviewed & { address: string; onClose: () => void }) {
  const { plan, edit, stack, address, onClose } = props;
  const { token, revision } = plan;
  const title = `Review the changes to ${stack}`;
  if (token === undefined) {
    return (
      <Dialog title={title} onClose={onClose}>
        <Plan plan={plan} />
      </Dialog>
    );
  }
  return (
    <ActionDialog
      title={title}
      label={`Deploy revision ${revision}`}
      isWide={true}
      action={{ do: "deploy", stack, token, edit }}
      done={`Deploying revision ${revision} of ${stack}`}
      onClose={onClose}
      onDone={() => {
        drafts.delete(address);
        navigate("stack", stack);
      }}
    >
      <Plan plan={plan} />
    </ActionDialog>
  );
}
