import type { Cluster } from '@hayate/local/cluster.ts';
import { shownPath } from './format.ts';
import type { JobEvent, JobState } from './progress/job-state.ts';
import { finishedEvent, type JobResult, reportLines } from './progress/report.ts';
import { plainScreen, terminalScreen } from './progress/screen.ts';
import { eventLines, plainProgress, progressLine } from './progress/view.ts';

/** Reports the progress of a run, to people or to a program. */
export interface Output {
  cluster(cluster: Cluster): void;
  event(event: JobEvent, state: JobState): void;
  tick(states: readonly JobState[]): void;
  /** A job has ended; `tail` is the end of the log of the worker that failed first. */
  finished(result: JobResult, tail: readonly string[]): void;
  notice(line: string): void;
  /** The last word: lines for people. */
  end(lines: readonly string[], interrupted: boolean): void;
}

/** The outside of a command: streams, clock, size of the terminal. */
export interface Terminal {
  write(text: string): void;
  writeError(text: string): void;
  isTerminal: boolean;
  columns(): number;
  now(): number;
  random(): number;
  pid: number;
  /** Where relative paths count from. */
  cwd: string;
}

const plainEveryMs = 2000;

export function peopleOutput(terminal: Terminal): Output {
  const write = (text: string) => terminal.write(text);
  const screen = terminal.isTerminal ? terminalScreen(write) : plainScreen(write, () => terminal.now(), plainEveryMs);
  const shown = (path: string) => shownPath(path, terminal.cwd);
  return {
    cluster(cluster) {
      screen.print([
        `Hayate: a local cluster is up; its files are in ${shown(cluster.directory)}`,
        `  look inside: KUBECONFIG=${shown(cluster.kubeconfigPath)} kubectl get trainingjobs,pods`,
        '',
      ]);
    },
    event: (event, state) => screen.print(eventLines(event, state)),
    tick(states) {
      const nowMs = terminal.now();
      const running = states.filter(({ phase }) => phase !== 'Succeeded' && phase !== 'Failed');
      screen.redraw(
        running.map((state) => progressLine(state, terminal.columns() - 1, nowMs)),
        running.filter(isProgressing).map((state) => plainProgress(state, nowMs)),
      );
    },
    finished(result, tail) {
      screen.finish();
      screen.print(['', ...reportLines(result, shown), ...tail, '']);
    },
    notice(line) {
      screen.finish();
      screen.print([line]);
    },
    end(lines) {
      screen.finish();
      screen.print(lines);
    },
  };
}

/** Rank 0 may report steps before the job's phase is Running. Progress is shown only after the line that says so. */
const isProgressing = ({ phase, report }: JobState) => phase === 'Running' && (report?.step ?? 0) > 0;

/** One JSON object an event; the last one of a job is `finished`. */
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
