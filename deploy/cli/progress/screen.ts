/** Progress display: permanent lines, followed by live lines that are redrawn. */
export interface Screen {
  print(lines: readonly string[]): void;
  /** Replaces the live lines with `live`. If the output is not a TTY, periodically prints the `plain` lines instead. */
  redraw(live: readonly string[], plain: readonly string[]): void;
  finish(): void;
}

export function terminalScreen(write: (text: string) => void): Screen {
  let drawn = 0;
  let live: readonly string[] = [];
  const wipe = () => {
    if (drawn > 0) write(`${drawn > 1 ? `\x1b[${drawn - 1}A` : ''}\r\x1b[J`);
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
