import { resolve } from 'node:path';
import { analyzeRecording, type Recording, writeTrace } from '@hayate/worker/inspect/recording.ts';
import type { CommandOf } from '../command.ts';
import { CommandError } from '../command-error.ts';
import { modelsOf } from '../export/export.ts';
import type { Terminal } from '../output.ts';
import { bucketLines, communicationLines, partLines, recordingLines } from './report.ts';

/** Prints where the time of a job's steps goes, or the details of one recorded step. @returns the exit status */
export async function explain(
  options: CommandOf<'explain'>,
  terminal: Terminal,
  signal: AbortSignal,
  env: NodeJS.ProcessEnv,
): Promise<number> {
  const { bucket, trace, json, verbose } = options;
  const needsRecording = (options.step ?? bucket ?? trace) !== undefined;
  for await (const { job, model } of modelsOf(options, terminal, signal, env)) {
    const { timeline, stepTime, workers = 1, schedule } = model.history ?? {};
    // A checkpoint of Hayate 0.9 or older has only its recorded steps.
    const hasAnalysis = timeline !== undefined || needsRecording || stepTime === undefined;
    const analysis = hasAnalysis ? analyzeRecording(recordingOf(job, timeline, options.step)) : undefined;
    const last = (timeline?.buckets.length ?? 0) - 1;
    if (bucket !== undefined && bucket > last) {
      throw new CommandError('BadInput', `${job} has no bucket ${bucket}; its buckets are 0 to ${last}`);
    }
    if (trace !== undefined) {
      writeTrace(resolve(terminal.cwd, trace), analysis!);
      terminal.write(`step ${analysis!.step.step} of ${job} is in ${trace}; open it in https://ui.perfetto.dev\n`);
    } else if (json) {
      const recording = { ...timeline, steps: undefined, step: analysis?.step, gap: analysis?.gap };
      terminal.write(`${JSON.stringify({ job, stepTime, schedule, ...recording })}\n`);
    } else if (bucket !== undefined) {
      terminal.write(`${[job, ...bucketLines(analysis!, bucket), ''].join('\n')}\n`);
    } else {
      const showsRecording = verbose || needsRecording || stepTime === undefined;
      const sections = [
        stepTime === undefined ? [] : partLines(stepTime, workers),
        communicationLines(schedule, stepTime, timeline?.advice),
        analysis === undefined ? [] : recordingLines(analysis, showsRecording),
      ];
      const text = sections.flatMap((lines) => (lines.length === 0 ? [] : lines.join('\n'))).join('\n\n');
      terminal.write(`${job}\n${text}\n\n`);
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
