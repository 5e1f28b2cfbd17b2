/** Orders names in the user's locale, with `web.2` before `web.10`. */
export const { compare: compareNames } = new Intl.Collator(undefined, { numeric: true });
