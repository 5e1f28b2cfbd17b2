/** Shell scripts are imported as text and embedded in the binary. */
declare module "*.sh" {
  const text: string;
  export default text;
}
