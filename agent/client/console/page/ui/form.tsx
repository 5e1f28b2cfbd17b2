/** @jsxImportSource hono/jsx/dom */
/** Buttons and form fields. */
import type { Child } from "hono/jsx/dom";

export type Tone = "normal" | "primary" | "danger";

export function Button(props: {
  label: string;
  onClick: () => void;
  tone?: Tone;
  isDisabled?: boolean;
}) {
  const { label, onClick, tone = "normal", isDisabled = false } = props;
  return (
    <button type="button" class={`button ${tone}`} disabled={isDisabled} onClick={() => onClick()}>
      {label}
    </button>
  );
}

/** A link that looks like a button. */
export function LinkButton({
  label,
  to,
  tone = "normal",
}: {
  label: string;
  to: string;
  tone?: Tone;
}) {
  return (
    <a class={`button ${tone}`} href={to}>
      {label}
    </a>
  );
}

/** Labels a control. `problem` replaces the hint while the value is invalid. */
export function Field(props: {
  label: string;
  hint?: string | undefined;
  problem?: string | undefined;
  children: Child;
}) {
  const { label, hint, problem, children } = props;
  return (
    <div class="field">
      <label>
        <span>{label}</span>
        {children}
      </label>
      {problem ? <small class="problem">{problem}</small> : hint ? <small>{hint}</small> : null}
    </div>
  );
}

function valueOf(event: Event): string {
  return (event.target as HTMLInputElement).value;
}

export function TextField(props: {
  label: string;
  value: string;
  onChange: (value: string) => void;
  hint?: string | undefined;
  problem?: string | undefined;
  type?: "text" | "number" | "password" | "multiline";
}) {
  const { label, value, onChange, hint, problem, type = "text" } = props;
  const shared = {
    value,
    onInput: (event: Event) => onChange(valueOf(event)),
  } as const;
  return (
    <Field label={label} hint={hint} problem={problem}>
      {type === "multiline" ? (
        <textarea rows={8} {...shared} />
      ) : (
        <input
          type={type === "password" ? type : "text"}
          inputmode={type === "number" ? "numeric" : undefined}
          autocomplete="off"
          {...shared}
        />
      )}
    </Field>
  );
}

export function SelectField<V extends string>(props: {
  label: string;
  value: V;
  options: readonly (readonly [value: V, title: string])[];
  onChange: (value: V) => void;
  hint?: string | undefined;
}) {
  const { label, value, options, onChange, hint } = props;
  return (
    <Field label={label} hint={hint}>
      <select onChange={(event: Event) => onChange(valueOf(event) as V)}>
        {options.map(([option, title]) => (
          <option key={option} value={option} selected={option === value}>
            {title}
          </option>
        ))}
      </select>
    </Field>
  );
}

export function Checkbox(props: {
  label: string;
  isChecked: boolean;
  onChange: (isChecked: boolean) => void;
}) {
  return (
    <label class="checkbox">
      <input
        type="checkbox"
        checked={props.isChecked}
        onChange={(event: Event) => props.onChange((event.target as HTMLInputElement).checked)}
      />
      {props.label}
    </label>
  );
}

/** `placeholder` says what an empty value means. */
export type Pair = { key: string; value: string; placeholder?: string };

/** Returns why the pairs cannot be saved, or undefined. Rows that are completely empty are ignored. */
export function pairsProblem(pairs: readonly Pair[]): string | undefined {
  const seen = new Set<string>();
  for (const { key, value } of pairs) {
    if (key === "" && value === "") continue;
    if (key === "") return "Every value needs a name.";
    if (/[=\s]/.test(key)) return `The name "${key}" must not contain "=" or spaces.`;
    if (seen.has(key)) return `The name "${key}" is used twice.`;
    seen.add(key);
  }
  return undefined;
}

/** Edits environment variables or labels. `noun` names one row, such as `variable`. */
export function KeyValueEditor(props: {
  noun: string;
  pairs: readonly Pair[];
  onChange: (pairs: Pair[]) => void;
}) {
  const { noun, pairs, onChange } = props;
  const problem = pairsProblem(pairs);
  return (
    <div class="pairs">
      {pairs.map((pair, index) => {
        const name = pair.key || `${noun} ${index + 1}`;
        return (
          <div key={String(index)}>
            <input
              aria-label={`Name of ${noun} ${index + 1}`}
              placeholder="Name"
              value={pair.key}
              onInput={(event: Event) =>
                onChange(pairs.with(index, { ...pair, key: valueOf(event) }))
              }
            />
            {/* An input element would drop the line breaks of a value. */}
            <textarea
              aria-label={`Value of ${name}`}
              placeholder={pair.placeholder ?? "Value"}
              rows={1}
              value={pair.value}
              onInput={(event: Event) =>
                onChange(pairs.with(index, { ...pair, value: valueOf(event) }))
              }
            />
            <button
              type="button"
              class="button"
              aria-label={`Remove ${name}`}
              onClick={() => onChange(pairs.toSpliced(index, 1))}
            >
              ×
            </button>
          </div>
        );
      })}
      {problem === undefined ? null : <small class="problem">{problem}</small>}
      <Button label={`Add ${noun}`} onClick={() => onChange([...pairs, { key: "", value: "" }])} />
    </div>
  );
}
