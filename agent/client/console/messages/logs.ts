/** Messages of the log viewer. */
export type LogLine = { at: string; task: string; isError: boolean; text: string };
