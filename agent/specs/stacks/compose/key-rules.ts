/** The format of the tables of Compose keys. */

/**
 * How a key is handled: mapped to the field described by `to`, ignored with a warning, or rejected with an error.
 * `inProject` describes a key that `shoal deploy` applies, and removes, before this rule is checked.
 */
export type KeyRule = ({ to: string } | { warning: string } | { error: string }) & {
  inProject?: string;
};
export type KeyRules = Readonly<Record<string, KeyRule>>;
