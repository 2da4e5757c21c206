import { parseArgs } from 'node:util';
import { nearest } from '@hayate/crds/nearest.ts';
import { z } from 'zod';
import { parseLatency, parseRate } from './link-options.ts';

/** First port that `hayate up` tries by default. It is fixed, so that a kubeconfig usually stays valid. */
export const defaultPort = 7080;

export const defaultDirectory = '.hayate';

/** What follows the command without dashes: manifests; a run or a job; what to install. COMMAND stands for the command. */
const operands = {
  files: z.array(z.string()).min(1, 'needs a file, for example: hayate COMMAND job.yaml'),
  source: z.string('needs a run or a job, for example: hayate COMMAND mnist'),
  what: z.enum(['cpu', 'gpu', 'doctor'], 'needs one of cpu, gpu, doctor'),
};
const { files, source, what } = operands;

const flag = z.boolean().default(false);
const text = z.string().optional();
const directory = z.string().default(defaultDirectory);

/** Reads an option's text as a number. `problem` follows the option and its text where these are wrong. */
function number(isRight: (value: number) => boolean, problem: string, read: (text: string) => number = Number) {
  return z.string().transform(read).refine(isRight, problem);
}

const wholeFrom = (least: number, problem: string) =>
  number((value) => Number.isInteger(value) && value >= least, problem).optional();
const isPort = (port: number) => Number.isInteger(port) && port >= 1 && port <= 65_535;
const bandwidth = number(Number.isFinite, 'is not a rate such as 10Gbit/s', parseRate).optional();
const latency = number(Number.isFinite, 'is not a time such as 50us or 2ms', parseLatency).optional();
/** Options of the commands that read recorded steps. */
const recording = {
  source,
  step: wholeFrom(1, 'is not the number of a step'),
  json: flag,
  context: text,
  namespace: text,
};

const mostWorkers = 1024;
const world = z
  .string()
  .transform((numbers) => numbers.split(',').map(Number))
  .refine(
    (numbers) => numbers.every((workers) => Number.isInteger(workers) && workers >= 1 && workers <= mostWorkers),
    `is not a number from 1 to ${mostWorkers}, or several as in 2,8,64`,
  )
  .optional();

/** Every command with its operands and options. An option's name is that of its field, with dashes: `--workspace-mib`. */
const commands = {
  start: z.object({ json: flag, directory }),
  run: z.object({ files, json: flag, keep: flag, directory }),
  submit: z.object({ files, json: flag, context: text, namespace: text }),
  up: z.object({ port: number(isPort, 'is not a port number between 1 and 65535').default(defaultPort), directory }),
  validate: z.object({ files }),
  plan: z
    .object({
      files,
      json: flag,
      workspaceMib: number((mib) => mib >= 0 && mib < Infinity, 'is not a number of MiB').default(0),
      world,
      bandwidth,
      latency,
      stepMs: number((ms) => ms > 0 && ms < Infinity, 'is not a number of milliseconds').optional(),
    })
    .superRefine(({ world, bandwidth, latency, stepMs }, context) => {
      const alone = Object.entries({ bandwidth, latency, stepMs }).find(([, value]) => value !== undefined);
      if (world !== undefined || alone === undefined) return;
      const option = optionOf(alone[0]);
      context.addIssue(`${option} is for --world N, which says how many workers to predict a step for`);
    }),
  export: z
    .object({
      source,
      format: z.enum(['tfjs', 'safetensors']).optional(),
      output: z.string().default('.'),
      best: flag,
      step: wholeFrom(0, 'is not a number of steps'),
      context: text,
      namespace: text,
    })
    .refine(({ best, step }) => !best || step === undefined, '--best and --step ask for different checkpoints'),
  explain: z.object({
    ...recording,
    bucket: wholeFrom(0, 'is not the number of a bucket; they count from 0'),
    trace: text,
  }),
  replay: z.object({ ...recording, bandwidth, latency }),
  native: z.object({ what }),
};

type Commands = typeof commands;
export type CommandName = keyof Commands | 'help';

/** What a person asked for. */
export type Command =
  | { [Name in keyof Commands]: { kind: Name } & z.output<Commands[Name]> }[keyof Commands]
  | { kind: 'help'; topic: CommandName | undefined }
  | { kind: 'version' };

/** The command of one name, with its options. */
export type CommandOf<Name extends keyof Commands> = z.output<Commands[Name]>;

export type ParsedCommand = { ok: true; command: Command } | { ok: false; sentence: string };

const commandNames = [...Object.keys(commands), 'help'] as CommandName[];

/** Parses the arguments after `hayate`. An error is one sentence, with the most similar valid word. */
export function parseCommand(args: readonly string[]): ParsedCommand {
  const commandOf = (word: string) => {
    const name = /^(-h|--help)$/.test(word) ? 'help' : word;
    return commandNames.find((known) => known === name);
  };
  const [first = 'help', ...rest] = args;
  if (first === '--version') return { ok: true, command: { kind: 'version' } };
  const name = commandOf(first);
  if (name === undefined) return wrong(`unknown command "${first}"`, nearest(first, commandNames));
  if (name !== 'help') return parseOptions(name, rest);
  const [asked] = rest;
  const topic = asked === undefined ? undefined : commandOf(asked);
  if (asked === undefined || topic !== undefined) return help(topic);
  return wrong(`unknown command "${asked}"`, nearest(asked, commandNames));
}

/** Parses what follows the name of a command. */
function parseOptions(name: keyof Commands, args: string[]): ParsedCommand {
  const shape: Readonly<Record<string, z.ZodType>> = commands[name].shape;
  const fields = new Map(Object.keys(shape).map((field) => [optionOf(field).slice(2), field]));
  for (const operand of Object.keys(operands)) fields.delete(operand);
  const typeOf = (option: string) => (shape[fields.get(option) ?? ''] === flag ? 'boolean' : 'string');
  const options = [...fields.keys()].map((option) => {
    // kubectl knows the namespace as -n too.
    return [option, { type: typeOf(option), ...(option === 'namespace' && { short: 'n' }) }] as const;
  });
  const { values, positionals, tokens } = parseArgs({
    args,
    options: { ...Object.fromEntries(options), help: { type: 'boolean', short: 'h' } },
    strict: false,
    allowPositionals: true,
    tokens: true,
  });
  if (values['help'] === true) return help(name);
  for (const token of tokens) {
    if (token.kind !== 'option') continue;
    const { rawName, value } = token;
    if (!fields.has(token.name)) {
      const near = nearest(token.name, [...fields.keys()]);
      return wrong(`hayate ${name} has no option ${rawName}`, near && `--${near}`, name);
    }
    const isFlag = typeOf(token.name) === 'boolean';
    if (isFlag && value !== undefined) return wrong(`${rawName} takes no value`, undefined, name);
    if (!isFlag && (!value || value.startsWith('--'))) return wrong(`${rawName} needs a value`, undefined, name);
  }
  const extra = 'files' in shape ? undefined : positionals['source' in shape || 'what' in shape ? 1 : 0];
  if (extra !== undefined) return wrong(`hayate ${name} takes no argument "${extra}"`, undefined, name);
  const given = Object.fromEntries(Object.entries(values).map(([option, value]) => [fields.get(option) ?? '', value]));
  const [operand] = positionals;
  const parsed = commands[name].safeParse({ ...given, files: positionals, source: operand, what: operand });
  if (parsed.success) return { ok: true, command: { kind: name, ...parsed.data } as Command };
  const { path, message, ...issue } = parsed.error.issues[0]!;
  const field = String(path[0] ?? '');
  if (field === '') return wrong(message, undefined, name);
  if (Object.hasOwn(operands, field))
    return wrong(`hayate ${name} ${message.replace('COMMAND', name)}`, undefined, name);
  const value = String(given[field]);
  const choices = issue.code === 'invalid_value' ? issue.values.map(String) : [];
  const problem = choices.length > 0 ? `is none of ${choices.join(', ')}` : message;
  return wrong(`${optionOf(field)} ${value} ${problem}`, nearest(value, choices), name);
}

/** `workspaceMib` → `--workspace-mib`. */
function optionOf(field: string): string {
  return `--${field.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`)}`;
}

function help(topic: CommandName | undefined): ParsedCommand {
  return { ok: true, command: { kind: 'help', topic } };
}

function wrong(what: string, suggestion: string | undefined, topic?: CommandName): ParsedCommand {
  const see = topic === undefined ? 'hayate --help' : `hayate help ${topic}`;
  const hint = suggestion === undefined ? `see ${see}` : `did you mean ${suggestion}?`;
  return { ok: false, sentence: `${what}; ${hint}` };
}
