/** @jsxImportSource hono/jsx/dom */
/**
 * The page that deploys a stack from a Compose file. It previews the changes first, and then applies exactly those
 * changes.
 */
import { useState } from "hono/jsx/dom";
import { reasonOf } from "../../../../../core/errors.ts";
import type { DeployPlan, StackFile, StackForm } from "../../messages/stacks.ts";
import { ActionButton, PlanLines, useResponse } from "../ui/parts.tsx";
import { ask } from "../ui/store.ts";

const LINES = 16;

/** Renders the deployment form. `name` is the stack to edit, or empty for a new stack. */
export function DeployPage({ name }: { name: string }) {
  return name === "" ? <Deploy name="" file="" /> : <Redeploy name={name} />;
}

function Redeploy({ name }: { name: string }) {
  const { response, problem } = useResponse<StackFile>(
    `stacks/${encodeURIComponent(name)}/file`,
    "",
  );
  if (!response) return <p class="quiet">{problem || "Loading the Compose file…"}</p>;
  return <Deploy name={name} file={response.text} />;
}

function Deploy({ name: existingName, file }: { name: string; file: string }) {
  const [name, setName] = useState(existingName);
  const [text, setText] = useState(file);
  const [variables, setVariables] = useState("");
  const [plan, setPlan] = useState<DeployPlan | undefined>(undefined);
  const [problem, setProblem] = useState("");
  /**
   * Returns an input handler that passes the field's value to `set`. The handler also discards the preview of the
   * deployment, which no longer matches the edited form.
   */
  const onEdit = (set: (value: string) => void) => (event: Event) => {
    set((event.target as HTMLTextAreaElement).value);
    setPlan(undefined);
    setProblem("");
  };
  const formValues = (): StackForm => ({ text, env: readVariables(variables) });
  const preview = async () => {
    try {
      const path = `stacks/${encodeURIComponent(name)}/plan`;
      setPlan(
        (await ask(path, { method: "POST", body: JSON.stringify(formValues()) })) as DeployPlan,
      );
      setProblem("");
    } catch (error) {
      setPlan(undefined);
      setProblem(reasonOf(error));
    }
  };
  const read = async (event: Event) => {
    const [chosen] = (event.target as HTMLInputElement).files ?? [];
    if (!chosen) return;
    setText(await chosen.text());
    setPlan(undefined);
  };
  return (
    <section class="deploy">
      <h1>{existingName === "" ? "Deploy a stack" : `Edit stack ${existingName}`}</h1>
      {existingName !== "" && file === "" ? (
        <p>
          This stack was deployed from several files. Use "shoal stack deploy", or enter one file
          that replaces them.
        </p>
      ) : null}
      {existingName === "" ? (
        <label>
          {"Name "}
          <input value={name} onInput={onEdit(setName)} />
        </label>
      ) : null}
      <label>
        Compose file
        <textarea rows={LINES} spellcheck={false} value={text} onInput={onEdit(setText)} />
      </label>
      <p>
        <input
          type="file"
          aria-label="Load a file from this machine"
          onChange={(event: Event) => void read(event)}
        />
      </p>
      <details>
        <summary>Variables</summary>
        <textarea
          rows={4}
          spellcheck={false}
          aria-label="Variables, one NAME=value per line"
          placeholder="TAG=1.2"
          value={variables}
          onInput={onEdit(setVariables)}
        />
      </details>
      {plan ? (
        <div class="plan">
          <PlanLines lines={plan.lines} />
          {plan.token === undefined ? null : (
            <ActionButton
              label="Deploy"
              confirmation="Deploy as a new revision?"
              action={{ do: "deploy", stack: name, token: plan.token, ...formValues() }}
              onDone={() => {
                location.hash = `stack/${encodeURIComponent(name)}`;
              }}
            />
          )}
        </div>
      ) : (
        <p class="act">
          <button
            type="button"
            disabled={name === "" || text === ""}
            onClick={() => void preview()}
          >
            Preview changes
          </button>
          {problem === "" ? null : (
            <span class="problem" role="alert">
              {problem}
            </span>
          )}
        </p>
      )}
    </section>
  );
}

/** Parses NAME=value lines. @throws {Error} for a malformed line. */
function readVariables(text: string): Record<string, string> {
  const lines = text.split("\n").filter((line) => line.trim() !== "");
  return Object.fromEntries(
    lines.map((line) => {
      const at = line.indexOf("=");
      if (at < 1) throw new Error(`Invalid variable "${line}": expected NAME=value`);
      return [line.slice(0, at).trim(), line.slice(at + 1)];
    }),
  );
}
