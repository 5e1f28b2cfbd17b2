/** Manual pages are imported as text and embedded in the binary. */
declare module "*.md" {
  const text: string;
  export default text;
}
