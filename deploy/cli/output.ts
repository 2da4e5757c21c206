import type { Cluster } from '@hayate/local/cluster.ts';
import { displayPath } from './format.ts';
import type { JobEvent, JobState } from './progress/job-state.ts';
import { finishedEvent, type JobResult, reportLines } from './progress/report.ts';
import { plainScreen, terminalScreen } from './progress/screen.ts';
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

const plainEveryMs = 2000;

export function textOutput(terminal: Terminal): Output {
  const write = (text: string) => terminal.write(text);
  const screen = terminal.isTerminal ? terminalScreen(write) : plainScreen(write, () => terminal.now(), plainEveryMs);
  const shown = (path: string) => displayPath(path, terminal.cwd);
  return {
    cluster(cluster) {
      screen.print([
        `Hayate: a local cluster is up; its files are in ${shown(cluster.directory)}`,
        `  inspect it: KUBECONFIG=${shown(cluster.kubeconfigPath)} kubectl get trainingjobs,pods`,
        '',
      ]);
    },
    event: (event, state) => screen.print(eventLines(event, state)),
    tick(states) {
      const running = states.filter(({ phase }) => phase !== 'Succeeded' && phase !== 'Failed');
      screen.redraw(
        running.map((state) => progressLine(state, terminal.columns() - 1)),
        running.flatMap((state) => plainProgress(state) ?? []),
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
