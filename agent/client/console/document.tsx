/** @jsxImportSource hono/jsx */
import type { Access } from "../../specs/access.ts";

/** The console's only HTML document. page/main.tsx renders its content. */
export function ConsoleDocument({
  title,
  access,
  styleNonce,
}: {
  title: string;
  access: Access;
  styleNonce: string;
}) {
  return (
    <html lang="en" data-access={access} data-style-nonce={styleNonce}>
      <head>
        <meta charset="utf-8" />
        <meta name="viewport" content="width=device-width, initial-scale=1" />
        <meta name="color-scheme" content="light dark" />
        <title>{title}</title>
        <link rel="icon" href="icon.svg" />
        <link rel="stylesheet" href="style.css" />
        <script type="module" src="main.js" />
      </head>
      <body>
        <div id="console">
          <p class="quiet">Loading…</p>
        </div>
        <noscript>
          The console requires JavaScript. On the command line, use "shoal why" and "docker service
          ls".
        </noscript>
      </body>
    </html>
  );
}
