import { parentPort, workerData } from 'node:worker_threads';
import { textOf } from '../../errors/program-error.ts';
import { writeOutputDirectly } from '../../io/thread-output.ts';
import { withLocation } from '../../program/error-location.ts';
import { loadProgram } from '../../program/load.ts';
import { callable, optionProblems, options } from '../../program/options.ts';
import { parseParameters } from '../../program/parameters.ts';
import type { Call, CallbackRequest, Returned } from './messages.ts';

writeOutputDirectly(process.env);
const port = parentPort!;
const { program: source, directory, seed, context } = workerData as CallbackRequest;
const post = (message: Returned) => port.postMessage(message);

const program = await loadProgram(source, directory, seed);
const callbacks = await program.callbacks!({ ...context, parameters: parseParameters(program, context.parameters) });
const optional = callable('must be a function').optional();
const problems = optionProblems(options({ onMetrics: optional, onEnd: optional }), callbacks, 'callbacks()');
if (problems.length > 0) throw new TypeError(problems.join('; '));

async function run(call: Call): Promise<Returned> {
  try {
    await ('reports' in call ? callbacks.onMetrics?.(call.reports) : callbacks.onEnd?.(call.outcome));
    return {};
  } catch (error) {
    // Include the error's cause, because an error from `fetch` says only "fetch failed".
    const cause = error instanceof Error && error.cause !== undefined ? ` (${textOf(error.cause)})` : '';
    return {
      problem: withLocation(`${'reports' in call ? 'onMetrics' : 'onEnd'} threw ${textOf(error)}${cause}`, error),
    };
  }
}

port.on('message', (call: Call) => void run(call).then(post));
post({});
