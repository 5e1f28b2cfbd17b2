/** Defines `shoal completion`, and the hidden command that its scripts call. */
import { Argument, type Command } from "commander";

export function addCompletionCommands(program: Command): void {
  program
    .command("completion")
    .description("Print the script that completes commands, options and names in a shell")
    .addArgument(new Argument("<shell>", "The shell").choices(["bash", "zsh", "fish"]))
    .action(async (shell: "bash" | "zsh" | "fish") => {
      const { COMPLETION_SCRIPTS } = await import("./completion-scripts.ts");
      process.stdout.write(COMPLETION_SCRIPTS[shell]);
    });
  program
    .command("__complete", { hidden: true })
    .argument("[word...]")
    .action(async (words: string[]) => {
      const { printCompletions } = await import("./completion.ts");
      await printCompletions(program, words);
    });
}
