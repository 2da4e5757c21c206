import type { Cluster } from '@hayate/local/cluster.ts';
import { displayPath } from './format.ts';
import { type JobEvent, type JobState, missedEvents } from './progress/job-state.ts';
import { finishedEvent, type JobResult, reportLines } from './progress/report.ts';
import { plainScreen, terminalScreen } from './progress/screen.ts';
import { SweepFilter } from './progress/sweep.ts';
import { eventLines, plainProgress, progressLine } from './progress/view.ts';

export interface Output {
  cluster(cluster: Cluster): void;
  event(event: JobEvent, state: JobState): void;
  tick(states: readonly JobState[]): void;
  /** Called when a job finishes. `tail` is the log tail of the worker that failed first. */
  finished(result: JobResult, tail: readonly string[]): void;
  notice(line: string): void;
  /** Called last, with human-readable closing lines. */
  end(lines: readonly string[], interrupted: boolean): void;
}

export interface Terminal {
  write(text: string): void;
  writeError(text: string): void;
  isTerminal: boolean;
  columns(): number;
  now(): number;
  random(): number;
  pid: number;
  cwd: string;
}

export interface TextOptions {
  jobCount: number;
  isVerbose?: boolean | undefined;
}

/** How often a pipe gets the progress of one job, and of several. */
const plainEveryMs = { one: 2000, several: 30_000 };

export function textOutput(terminal: Terminal, { jobCount, isVerbose }: TextOptions): Output {
  const write = (text: string) => terminal.write(text);
  const now = () => terminal.now();
  const isSweep = jobCount > 1 && !isVerbose;
  const everyMs = isSweep ? plainEveryMs.several : plainEveryMs.one;
  const screen = terminal.isTerminal ? terminalScreen(write) : plainScreen(write, now, everyMs);
  const sweep = isSweep ? new SweepFilter(now, terminal.isTerminal ? 0 : everyMs) : undefined;
  const shown = (path: string) => displayPath(path, terminal.cwd);
  const print = (event: JobEvent, state: JobState) => {
    const news = sweep === undefined ? event : sweep.newsOf(event);
    if (news !== undefined) screen.print(eventLines(news, state));
  };
  const quietUntilMs = isSweep ? now() + everyMs : -Infinity;
  return {
    cluster(cluster) {
      const command = `  inspect it: KUBECONFIG=${shown(cluster.kubeconfigPath)} kubectl get trainingjobs,pods`;
      screen.print([
        `Hayate: a local cluster is up; its files are in ${shown(cluster.directory)}`,
        ...(isSweep ? [] : [command, '']),
      ]);
    },
    event: print,
    tick(states) {
      const running = states.filter(({ phase }) => phase !== 'Succeeded' && phase !== 'Failed');
      screen.redraw(
        running.map((state) => progressLine(state, terminal.columns() - 1)),
        now() < quietUntilMs ? [] : running.flatMap((state) => plainProgress(state) ?? []),
      );
    },
    finished(result, tail) {
      screen.finish();
      const { state, ranks } = result;
      if (ranks[0] !== undefined) for (const event of missedEvents(state, ranks[0])) print(event, state);
      const warnings = sweep && { warnedJobOf: (message: string) => sweep.firstJobWith(message, state.name) };
      const summary = reportLines(result, { shown, isVerbose, isOneOfSeveral: jobCount > 1, ...warnings });
      screen.print(['', ...summary, ...tail, ...(isSweep ? [] : [''])]);
    },
    notice(line) {
      screen.finish();
      screen.print([line]);
    },
    end(lines) {
      screen.finish();
      screen.print(isSweep ? ['', ...lines] : lines);
    },
  };
}

/** Prints one JSON object per event. The last event of a job is `finished`. */
export function jsonOutput(terminal: Terminal): Output {
  const emit = (event: object) => terminal.write(`${JSON.stringify(event)}\n`);
  const finished: JobResult[] = [];
  return {
    cluster: ({ directory, kubeconfigPath }) => emit({ event: 'cluster', directory, kubeconfig: kubeconfigPath }),
    event: (event) => emit(event),
    tick() {},
    finished: (result) => finished.push(result),
    notice: (line) => terminal.writeError(`${line}\n`),
    end(_lines, interrupted) {
      if (interrupted) emit({ event: 'interrupted' });
      for (const result of finished) emit(finishedEvent(result));
    },
  };
}
