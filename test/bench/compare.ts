/** `npm run bench -- compare --results DIR`: compares the results of training benchmarks. */
import { readdir, readFile } from 'node:fs/promises';
import path from 'node:path';
import { parseArgs } from 'node:util';
import { z } from 'zod';
import { compareResults, type TrainDocument, trainDocument } from './compare-results.ts';
import { markdownOf, memoryTable, notesOf, textOf, timeTable } from './compare-table.ts';
import { integerOption } from './document.ts';

/** `argv` excludes the command name. */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({
    args: argv,
    options: {
      results: { type: 'string' },
      model: { type: 'string' },
      batch: { type: 'string' },
      precision: { type: 'string' },
      markdown: { type: 'boolean', default: false },
    },
  });
  const { results: directory, model, precision } = values;
  if (directory === undefined)
    throw new RangeError('--results is required: pass the directory that contains the result files (*.json)');
  const batch = values.batch === undefined ? undefined : integerOption('batch', values.batch, 1, 4096);
  const comparisons = compareResults(await documentsIn(directory)).filter(
    (comparison) =>
      (model ?? comparison.model) === comparison.model &&
      (batch ?? comparison.batch) === comparison.batch &&
      (precision ?? comparison.precision) === comparison.precision,
  );
  if (comparisons.length === 0) throw new RangeError(`--results ${directory}: no result matches the filters`);
  const print = values.markdown ? markdownOf : textOf;
  console.log([timeTable, memoryTable].map((table) => print(table(comparisons))).join('\n\n'));
  for (const note of notesOf(comparisons)) console.log(`\nNote: ${note}.`);
}

/** Parses the last line of each file. Throws a RangeError that lists all invalid files. */
async function documentsIn(directory: string): Promise<TrainDocument[]> {
  const documents: TrainDocument[] = [];
  const problems: string[] = [];
  for (const name of await namesIn(directory)) {
    const parsed = parseDocument((await readFile(path.join(directory, name), 'utf8')).trim().split('\n').at(-1) ?? '');
    if (typeof parsed === 'string') problems.push(`${name}: ${parsed}`);
    else if (parsed !== undefined) documents.push(parsed);
  }
  if (problems.length > 0) throw new RangeError(problems.join('\n'));
  return documents;
}

async function namesIn(directory: string): Promise<string[]> {
  try {
    return (await readdir(directory)).filter((name) => name.endsWith('.json')).sort();
  } catch (error) {
    throw new RangeError(`--results ${directory}: ${(error as Error).message}`, { cause: error });
  }
}

/** Returns the document, an error message, or undefined if the line comes from another benchmark. */
function parseDocument(line: string): TrainDocument | string | undefined {
  let given: unknown;
  try {
    given = JSON.parse(line);
  } catch {
    return 'the last line is not JSON; the run that wrote this file failed';
  }
  const { success, data, error } = trainDocument.safeParse(given);
  if (success) return data;
  const other = z.object({ bench: z.string() }).safeParse(given);
  return other.success && other.data.bench !== 'train' ? undefined : z.prettifyError(error).replaceAll('\n', ' ');
}
