/** @jsxImportSource hono/jsx/dom */
/** Modal dialogs. Every change to the cluster is confirmed in a dialog, which also shows the error if it fails. */
import { type Child, createPortal, useLayoutEffect, useRef, useState } from "hono/jsx/dom";
import { reasonOf } from "../../../../../core/errors.ts";
import type { Access } from "../../../../specs/access.ts";
import type { Action } from "../../messages/action.ts";
import { Button, TextField, type Tone } from "./form.tsx";
import { may } from "./session.ts";
import { Notice } from "./status.tsx";
import { ask, reloadResponses, showToast } from "./store.ts";

type DialogProps = {
  title: string;
  onClose: () => void;
  isWide?: boolean | undefined;
  /** Called by a submit button in `footer`, or by Enter in a field. */
  onSubmit?: () => void;
  /** The buttons. The default is a Close button. */
  footer?: Child;
  children?: Child;
};

/** The dialog is open for as long as it is rendered. */
export function Dialog({ title, onClose, isWide, onSubmit, footer, children }: DialogProps) {
  const element = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const dialog = element.current;
    const opener = document.activeElement;
    dialog?.showModal();
    return () => {
      dialog?.close();
      if (opener instanceof HTMLElement) opener.focus();
    };
  }, []);
  const instead = (run?: () => void) => (event: Event) => {
    event.preventDefault();
    run?.();
  };
  // A portal, because a dialog inside a table row would stop being modal when the rows are reordered.
  return (
    <>
      {createPortal(
        <dialog
          ref={element}
          class={isWide ? "wide" : undefined}
          aria-label={title}
          onCancel={instead(onClose)}
        >
          <form onSubmit={instead(onSubmit)}>
            <h2>{title}</h2>
            <div class="dialog-body">{children}</div>
            <div class="actions">{footer ?? <Button label="Close" onClick={onClose} />}</div>
          </form>
        </dialog>,
        document.body,
      )}
    </>
  );
}

export type ActionDialogProps = {
  title: string;
  /** The text of the confirming button. */
  label: string;
  /** Undefined while the form is incomplete, which disables the confirming button. */
  action: Action | undefined;
  /** The message after success, such as `Scaling web to 3 replicas`. */
  done: string;
  tone?: Tone;
  /** A name that the user must type, for actions that destroy something. */
  confirmName?: string;
  isWide?: boolean;
  onDone?: (response: unknown) => void;
  children?: Child;
};

export function ActionDialog(props: ActionDialogProps & { onClose: () => void }) {
  const { title, label, action, tone, confirmName, isWide, onClose, children } = props;
  const [typed, setTyped] = useState("");
  const [isBusy, setBusy] = useState(false);
  const [problem, setProblem] = useState("");
  const isReady =
    action !== undefined && !isBusy && (confirmName === undefined || typed === confirmName);
  const run = async () => {
    if (!isReady) return;
    setBusy(true);
    try {
      const response = await ask("do", { method: "POST", body: JSON.stringify(action) });
      onClose();
      showToast(props.done);
      props.onDone?.(response);
    } catch (error) {
      setProblem(reasonOf(error));
      setBusy(false);
    }
    reloadResponses();
  };
  const footer = (
    <>
      <Button label="Cancel" isDisabled={isBusy} onClick={onClose} />
      <button
        type="submit"
        class={`button ${tone === "danger" ? "danger" : "primary"}`}
        disabled={!isReady}
        aria-busy={isBusy}
      >
        {label}
      </button>
    </>
  );
  return (
    <Dialog
      title={title}
      isWide={isWide}
      footer={footer}
      onClose={() => isBusy || onClose()}
      onSubmit={() => void run()}
    >
      {children}
      {confirmName === undefined ? null : (
        <TextField label={`Type ${confirmName} to confirm`} value={typed} onChange={setTyped} />
      )}
      {problem === "" ? null : <Notice level="critical">{problem}</Notice>}
    </Dialog>
  );
}

/** A button that opens a dialog with its own state, such as a form. It is hidden from users without `role`. */
export function DialogButton(props: {
  label: string;
  role: Access;
  tone?: Tone | undefined;
  dialog: (close: () => void) => Child;
}) {
  const [isOpen, setOpen] = useState(false);
  if (!may(props.role)) return null;
  return (
    <>
      <Button label={props.label} tone={props.tone ?? "normal"} onClick={() => setOpen(true)} />
      {isOpen ? props.dialog(() => setOpen(false)) : null}
    </>
  );
}

/** A button whose action needs only a confirmation. The children explain the consequences. */
export function ActionButton({ role, ...dialog }: ActionDialogProps & { role: Access }) {
  return (
    <DialogButton
      label={dialog.label}
      role={role}
      tone={dialog.tone}
      dialog={(close) => <ActionDialog {...dialog} onClose={close} />}
    />
  );
}
