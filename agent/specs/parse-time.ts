/** Times as people write them. Pure, and without imports: pages in a browser read them too. */

/** A time of the day is today's here, or yesterday's while it is still to come: the agent may be in another zone. */
export function momentOf(text: string, now: Date): string {
  const match = /^(\d{1,2}):(\d\d)(?::(\d\d))?$/.exec(text.trim());
  if (!match) return text.trim();
  const [hours = 0, minutes = 0, seconds = 0] = match.slice(1).map((part) => Number(part ?? 0));
  const at = new Date(now);
  at.setHours(hours, minutes, seconds, 0);
  if (at > now) at.setDate(at.getDate() - 1);
  return String(at.getTime() / 1_000);
}
