import { resolve } from 'node:path';
import { analyzeRecording, type Recording, writeTrace } from '@hayate/worker/inspect/recording.ts';
import type { CommandOf } from '../command.ts';
import { CommandError } from '../command-error.ts';
import { modelsOf } from '../export/export.ts';
import type { Terminal } from '../output.ts';
import { bucketLines, stepLines } from './report.ts';

/** Prints the time breakdown of a recorded step. @returns the exit status */
export async function explain(
  options: CommandOf<'explain'>,
  terminal: Terminal,
  signal: AbortSignal,
  env: NodeJS.ProcessEnv,
): Promise<number> {
  const { bucket, trace, json } = options;
  for await (const { job, model } of modelsOf(options, terminal, signal, env)) {
    const { timeline, step } = recordingOf(job, model.history?.timeline, options.step);
    const last = timeline.buckets.length - 1;
    if (bucket !== undefined && bucket > last) {
      throw new CommandError('BadInput', `${job} has no bucket ${bucket}; its buckets are 0 to ${last}`);
    }
    const analysis = analyzeRecording({ timeline, step });
    if (trace !== undefined) {
      writeTrace(resolve(terminal.cwd, trace), analysis);
      terminal.write(`step ${step.step} of ${job} is in ${trace}; open it in https://ui.perfetto.dev\n`);
    } else if (json) {
      const { steps: _, ...plan } = timeline;
      terminal.write(`${JSON.stringify({ job, ...plan, step, gap: analysis.gap })}\n`);
    } else {
      const lines = bucket === undefined ? stepLines(analysis) : bucketLines(analysis, bucket);
      terminal.write(`${[job, ...lines, ''].join('\n')}\n`);
    }
  }
  return 0;
}

/** @throws CommandError if the requested step was not recorded */
function recordingOf(job: string, timeline: Recording['timeline'] | undefined, requested?: number): Recording {
  if (timeline === undefined) {
    const why = 'steps are recorded from the tenth on, with at least two ranks, and without training.maxSkippedSteps';
    throw new CommandError('BadInput', `${job} has no recorded steps: ${why}`);
  }
  const step = requested === undefined ? timeline.steps.at(-1) : timeline.steps.find((one) => one.step === requested);
  if (step === undefined) {
    const steps = timeline.steps.map((one) => one.step).join(', ');
    throw new CommandError('BadInput', `step ${requested} of ${job} was not recorded; recorded steps: ${steps}`);
  }
  return { timeline, step };
}
