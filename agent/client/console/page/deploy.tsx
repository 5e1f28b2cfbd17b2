/** @jsxImportSource hono/jsx/dom */
/** A stack from a compose file: first what that would change, and then, by the same plan, doing it. */
import { useState } from "hono/jsx/dom";
import { reasonOf } from "../../../../core/errors.ts";
import type { DeployPlan, StackFile, StackWish } from "../messages.ts";
import { Act, PlanLines, useAnswer } from "./parts.tsx";
import { ask } from "./store.ts";

const LINES = 16;

/** `name`: of a stack that is there; empty for a new one. */
export function DeployPage({ name }: { name: string }) {
  return name === "" ? <Deploy name="" file="" /> : <Redeploy name={name} />;
}

function Redeploy({ name }: { name: string }) {
  const { answer, problem } = useAnswer<StackFile>(`stacks/${encodeURIComponent(name)}/file`, "");
  if (!answer) return <p class="quiet">{problem || "Reading its file…"}</p>;
  return <Deploy name={name} file={answer.text} />;
}

function Deploy({ name: known, file }: { name: string; file: string }) {
  const [name, setName] = useState(known);
  const [text, setText] = useState(file);
  const [variables, setVariables] = useState("");
  const [plan, setPlan] = useState<DeployPlan | undefined>(undefined);
  const [problem, setProblem] = useState("");
  /** What is shown is always the plan of what is written. */
  const change = (set: (value: string) => void) => (event: Event) => {
    set((event.target as HTMLTextAreaElement).value);
    setPlan(undefined);
    setProblem("");
  };
  const wish = (): StackWish => ({ text, env: readVariables(variables) });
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
      <h1>{known === "" ? "Deploy a stack" : `Change stack ${known}`}</h1>
      {known !== "" && file === "" ? (
        <p>It is made of several files: change it by shoal stack deploy, or give one for all.</p>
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
          aria-label="Read it from this machine"
          onChange={(event: Event) => void read(event)}
        />
      </p>
      <details>
        <summary>Variables in it</summary>
        <textarea
          rows={4}
          spellcheck={false}
          aria-label="Variables, NAME=value, one a line"
          placeholder="TAG=1.2"
          value={variables}
          onInput={change(setVariables)}
        />
      </details>
      {plan ? (
        <div class="plan">
          <PlanLines lines={plan.lines} />
          {plan.token === undefined ? null : (
            <Act
              label="Deploy"
              sure="All of it or nothing, service by service, as a new revision."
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
            What would change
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

/** @throws {Error} for a line that is none. */
function readVariables(text: string): Record<string, string> {
  const lines = text.split("\n").filter((line) => line.trim() !== "");
  return Object.fromEntries(
    lines.map((line) => {
      const at = line.indexOf("=");
      if (at < 1) throw new Error(`Cannot read the variable "${line}": write NAME=value`);
      return [line.slice(0, at).trim(), line.slice(at + 1)];
    }),
  );
}
