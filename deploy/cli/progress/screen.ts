/** Progress display: permanent lines, followed by live lines that are redrawn. */
export interface Screen {
  print(lines: readonly string[]): void;
  /** Replaces the live lines with `live`. If the output is not a TTY, periodically prints the `plain` lines instead. */
  redraw(live: readonly string[], plain: readonly string[]): void;
  finish(): void;
}

/** Moves the cursor to the start of the last `lines` lines, and clears them. */
const erasureOf = (lines: number) => `${lines > 1 ? `\x1b[${lines - 1}A` : ''}\r\x1b[J`;

/** Whether a chunk of output is nothing but the sequence with which a screen clears its live lines. */
export function isErasure(chunk: string | Uint8Array): boolean {
  return typeof chunk === 'string' && chunk === erasureOf(1 + (Number.parseInt(chunk.slice(2), 10) || 0));
}

export function terminalScreen(write: (text: string) => void): Screen {
  let drawn = 0;
  let live: readonly string[] = [];
  const wipe = () => {
    if (drawn > 0) write(erasureOf(drawn));
    drawn = 0;
  };
  const draw = () => {
    if (live.length > 0) write(live.join('\n'));
    drawn = live.length;
  };
  return {
    print(lines) {
      if (lines.length === 0) return;
      wipe();
      for (const line of lines) write(`${line}\n`);
      draw();
    },
    redraw(lines) {
      if (lines.join('\n') === live.join('\n') && drawn > 0) return;
      wipe();
      live = lines;
      draw();
    },
    finish() {
      wipe();
      live = [];
    },
  };
}

/** A screen for a pipe or log file. It prints the progress lines when they change, but at most once per `everyMs`. */
export function plainScreen(write: (text: string) => void, now: () => number, everyMs: number): Screen {
  let lastMs = Number.NEGATIVE_INFINITY;
  let last = '';
  return {
    print(lines) {
      for (const line of lines) write(`${line}\n`);
    },
    redraw(_live, plain) {
      const text = plain.join('\n');
      if (text === '' || text === last || now() - lastMs < everyMs) return;
      lastMs = now();
      last = text;
      write(`${text}\n`);
    },
    finish() {},
  };
}
