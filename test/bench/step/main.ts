/** `npm run bench -- step`: measures step time under several communication policies over rate-limited links. */
import { parseArgs } from 'node:util';
import { type BenchDocument, thisMachine } from '../document.ts';
import { missingForNetwork, runIsolated } from '../network.ts';
import type { MeasuredPolicy, MeasuredSteps } from './measure.ts';
import { type PolicyName, policies, policyNames } from './policies.ts';
import { profiles } from './profiles.ts';

export interface Settings {
  profile: string;
  worldSize: number;
  /** See MeasureStepsOptions in measure.ts. */
  ratios: number[];
  policies: PolicyName[];
  steps: number;
  scale: number;
  channels: number;
  /** Speed of a rank's link in each direction, in Mbit/s. */
  megabits: number;
  json: boolean;
}

/** Runs the benchmark and prints a table, or a JSON document with --json. `argv` excludes the benchmark name. */
export async function run(argv: string[]): Promise<void> {
  const settings = parse(argv);
  const missing = missingForNetwork();
  if (missing.length > 0)
    throw new RangeError(`cannot create rate-limited links on this machine:\n${missing.join('\n')}`);
  print(settings, await runIsolated<MeasuredSteps>(new URL('./isolated.ts', import.meta.url), settings));
}

/** Throws a RangeError that lists all invalid options. */
export function parse(argv: string[]): Settings {
  const { values } = parseArgs({
    args: argv,
    options: {
      profile: { type: 'string', default: 'alexnet' },
      'world-size': { type: 'string', default: '4' },
      ratio: { type: 'string', default: '0.59' },
      policy: { type: 'string', default: policyNames.join(',') },
      steps: { type: 'string', default: '10' },
      scale: { type: 'string', default: '0.125' },
      channels: { type: 'string', default: '1' },
      megabits: { type: 'string', default: '400' },
      json: { type: 'boolean', default: false },
    },
  });
  const problems: string[] = [];
  const number = (option: string, text: string, min: number, max: number, isInteger = true): number => {
    const value = Number(text);
    if (text.trim() === '' || !(value >= min && value <= max) || (isInteger && !Number.isInteger(value)))
      problems.push(`--${option} ${text}: expected ${isInteger ? 'an integer' : 'a number'} from ${min} to ${max}`);
    return value;
  };
  if (profiles[values.profile] === undefined)
    problems.push(`--profile ${values.profile}: expected one of ${Object.keys(profiles).join(', ')}`);
  const settings = {
    profile: values.profile,
    worldSize: number('world-size', values['world-size'], 2, 16),
    ratios: values.ratio.split(',').map((text) => number('ratio', text, 0.01, 100, false)),
    policies: values.policy.split(',').flatMap((text) => {
      const known = policyNames.find((name) => name === text);
      if (known === undefined) problems.push(`--policy ${text}: expected one or more of ${policyNames.join(', ')}`);
      return known ?? [];
    }),
    steps: number('steps', values.steps, 1, 1000),
    scale: number('scale', values.scale, 0.001, 1, false),
    channels: number('channels', values.channels, 1, 4),
    megabits: number('megabits', values.megabits, 10, 100_000),
    json: values.json,
  };
  if (problems.length > 0) throw new RangeError(problems.join('\n'));
  return settings;
}

function print({ json, ...settings }: Settings, { results, ...measured }: MeasuredSteps): void {
  const machine = thisMachine();
  if (json) {
    const document: BenchDocument<MeasuredPolicy> = {
      bench: 'step',
      settings: { ...settings, ...measured },
      machine,
      repeats: settings.steps,
      results,
    };
    console.log(JSON.stringify(document));
    return;
  }
  const { profile, worldSize, scale, megabits, steps } = settings;
  const { constants, serialSeconds } = measured;
  console.log(
    `${profile}, ${Number((100 * scale).toPrecision(3))} % of its bytes; ${worldSize} ranks on ${machine.cores} cores of ${machine.cpu}`,
  );
  console.log(
    `${megabits} Mbit/s links (calibrated: ${(1e-6 / constants.betaSecondsPerByte).toFixed(0)} MB/s); a one-shot all-reduce of all gradients takes ${(1000 * serialSeconds).toFixed(0)} ms`,
  );
  console.log(`medians of ${steps} steps, slowest rank; D: step time / lower bound; speedup: over serial\n`);
  const row = (...cells: string[]) =>
    console.log(cells.map((cell, i) => (i === 1 ? cell.padEnd(12) : cell.padStart(9))).join('  '));
  row('r', 'policy', 'ms', 'D', 'speedup', 'predicted');
  for (const { ratio, policy, seconds, lowerBoundSeconds, predictedSeconds } of results) {
    const serial = results.find((one) => one.ratio === ratio && one.policy === 'serial');
    row(
      String(ratio),
      policy,
      (1000 * seconds).toFixed(0),
      (seconds / lowerBoundSeconds).toFixed(3),
      serial === undefined ? '' : (serial.seconds / seconds).toFixed(2),
      predictedSeconds === undefined ? '' : (1000 * predictedSeconds).toFixed(0),
    );
  }
  console.log('');
  for (const ratio of settings.ratios) {
    const parts = gains(results.filter((one) => one.ratio === ratio));
    if (parts.length > 0) console.log(`r = ${ratio}: ${parts.join(', ')}`);
  }
  for (const name of settings.policies) console.log(`${name}: ${policies[name].description}`);
}

/** The speedup from each optimization. */
function gains(results: readonly MeasuredPolicy[]): string[] {
  const secondsOf = (name: PolicyName) => results.find(({ policy }) => policy === name)?.seconds;
  const changes: readonly [string, PolicyName, PolicyName][] = [
    ['collective selection', 'serial', 'serial-auto'],
    ['overlap with compute', 'serial-auto', 'fifo'],
    ['priority scheduling', 'fifo', 'scheduled'],
  ];
  return changes.flatMap(([change, without, including]) => {
    const [before, after] = [secondsOf(without), secondsOf(including)];
    return before === undefined || after === undefined ? [] : [`${change} × ${(before / after).toFixed(2)}`];
  });
}
