/** @jsxImportSource hono/jsx/dom */
/**
 * The page that deploys a stack from a Compose file. It previews the changes first, and then applies exactly those
 * changes.
 */
import { useState } from "hono/jsx/dom";
import { reasonOf } from "../../../../core/errors.ts";
import type { DeployPlan, StackFile, StackForm } from "../messages.ts";
import { ActionButton, PlanLines, useResponse } from "./parts.tsx";
import { ask } from "./store.ts";

const LINES = 16;

/** Renders the deployment form. `name` is the stack to edit, or empty for a new stack. */
export function DeployPage({ name }: { name: string }) {
  return name === "" ? <Deploy name="" file="" /> : <Redeploy name={name} />;
}

function Redeploy({ name }: { name: string }) {
  const { answer, problem } = useResponse<StackFile>(`stacks/${encodeURIComponent(name)}/file`, "");
  if (!answer) return <p class="quiet">{problem || "Loading the Compose file…"}</p>;
  return <Deploy name={name} file={answer.text} />;
}

function Deploy({ name: known, file }: { name: string; file: string }) {
  const [name, setName] = useState(known);
  const [text, setText] = useState(file);
  const [variables, setVariables] = useState("");
  const [plan, setPlan] = useState<DeployPlan | undefined>(undefined);
  const [problem, setProblem] = useState("");
  /**
   * Returns an input handler. Every edit discards the previewed changes, so that the preview always matches the form.
   */
  const change = (set: (value: string) => void) => (event: Event) => {
    set((event.target as HTMLTextAreaElement).value);
    setPlan(undefined);
    setProblem("");
  };
  const wish = (): StackForm => ({ text, env: readVariables(variables) });
  const look = async () => {
    try {
      const path = `stacks/${encodeURIComponent(name)}/plan`;
      setPlan((await ask(path, { method: "POST", body: JSON.stringify(wish()) })) as DeployPlan);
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
      <h1>{known === "" ? "Deploy a stack" : `Edit stack ${known}`}</h1>
      {known !== "" && file === "" ? (
        <p>
          This stack was deployed from several files. Use "shoal stack deploy", or enter one file
          that replaces them.
        </p>
      ) : null}
      {known === "" ? (
        <label>
          {"Name "}
          <input value={name} onInput={change(setName)} />
        </label>
      ) : null}
      <label>
        Compose file
        <textarea rows={LINES} spellcheck={false} value={text} onInput={change(setText)} />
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
          onInput={change(setVariables)}
        />
      </details>
      {plan ? (
        <div class="plan">
          <PlanLines lines={plan.lines} />
          {plan.token === undefined ? null : (
            <ActionButton
              label="Deploy"
              sure="Deploy as a new revision?"
              action={{ do: "deploy", stack: name, token: plan.token, ...wish() }}
              onDone={() => {
                location.hash = `stack/${encodeURIComponent(name)}`;
              }}
            />
          )}
        </div>
      ) : (
        <p class="act">
          <button type="button" disabled={name === "" || text === ""} onClick={() => void look()}>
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
