/** The callback with which a checker reports a violation. */
export type Report = (rule: string, what: string) => void;
