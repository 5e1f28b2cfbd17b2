/** @jsxImportSource hono/jsx */
import { raw } from "hono/html";
import type { Session } from "./messages/cluster.ts";

/** The console's only HTML document. page/main.tsx renders its content. */
export function ConsoleDocument({ session, styleNonce }: { session: Session; styleNonce: string }) {
  return (
    <>
      {raw("<!doctype html>")}
      <html
        lang="en"
        spellcheck={false}
        data-session={JSON.stringify(session)}
        data-style-nonce={styleNonce}
      >
        <head>
          <meta charset="utf-8" />
          <meta name="viewport" content="width=device-width, initial-scale=1" />
          <meta name="color-scheme" content="light dark" />
          <title>shoal</title>
          <link rel="icon" href="icon.svg" />
          <link rel="stylesheet" href="style.css" />
          <script type="module" src="main.js" />
        </head>
        <body>
          <div id="console">
            <div class="loading">Loading…</div>
          </div>
          <noscript>
            The console requires JavaScript. On the command line, use "shoal why" and "docker
            service ls".
          </noscript>
        </body>
      </html>
    </>
  );
}
