import { mkdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { type RoundTripCase, randomCase } from './random-case.ts';
import { type BuiltCase, type Oracle, type Outcome, roundTrip } from './round-trip.ts';
import { hayateServer, peerServer, type Server } from './servers.ts';

/** Finished jobs leave memory behind in the threads that are reused. */
const casesPerProcess = 25;
const maxRedraws = 5;

export interface Run {
  seed: number;
  indices: number[];
  /** Gets a folder for each case. */
  root: string;
  keepsFolders: boolean;
  print: (line: string) => void;
}

/** Runs random cases against the peers. Prints each outcome, and then a summary. */
export async function runCases({ seed, indices, root, keepsFolders, print }: Run): Promise<Outcome[]> {
  await using peer = peerServer(root);
  await using hayate = hayateServer(root);
  const outcomes: Outcome[] = [];
  for (const index of indices) {
    const startMs = performance.now();
    const built = await buildCase(peer, seed, index, join(root, `case-${seed}-${index}`), print);
    const outcome = await roundTrip(built, hayate, peerOracle(peer, built.folder));
    outcomes.push(outcome);
    const seconds = ((performance.now() - startMs) / 1000).toFixed(1);
    print(`case ${index} (${built.testCase.base.architecture}, ${seconds} s): ${kindOf(outcome)}`);
    if (outcome.kind === 'failed') {
      print(`  ${outcome.message}\n  ${JSON.stringify(built.testCase)}`);
      print(`  npm run round-trips -- --seed ${seed} --case ${index} --keep`);
    }
    if (!keepsFolders) rmSync(built.folder, { recursive: true });
    if (outcomes.length % casesPerProcess === 0) await hayate.stop();
  }

  print(`\nseed ${seed}:`);
  const byKind = Map.groupBy(indices, (_, at) => kindOf(outcomes[at]!));
  for (const kind of [...byKind.keys()].toSorted()) {
    const cases = byKind.get(kind)!;
    print(`${String(cases.length).padStart(4)} ${kind}${kind === 'passed' ? '' : ` (cases ${cases.join(', ')})`}`);
  }
  return outcomes;
}

function kindOf(outcome: Outcome): string {
  switch (outcome.kind) {
    case 'passed':
      return 'passed';
    case 'refused':
      return `refused: ${outcome.reason}`;
    case 'failed':
      return `FAILED at ${outcome.check}`;
  }
}

/** Writes the files of a case. A combination that the peers cannot write and read themselves is drawn again. */
async function buildCase(
  peer: Server,
  seed: number,
  index: number,
  folder: string,
  print: Run['print'],
): Promise<BuiltCase> {
  for (let redraws = 0; redraws <= maxRedraws; redraws++) {
    const testCase = randomCase(seed, index, redraws);
    try {
      return await writeCase(peer, testCase, folder);
    } catch (error) {
      print(`case ${index} (${testCase.base.architecture}) is drawn again: ${(error as Error).message}`);
    }
  }
  throw new Error(`the peers have built no draw of case ${index}`);
}

export async function writeCase(peer: Server, testCase: RoundTripCase, folder: string): Promise<BuiltCase> {
  rmSync(folder, { recursive: true, force: true });
  mkdirSync(folder, { recursive: true });
  const losses = await peer.call<Pick<BuiltCase, 'inputLoss' | 'initialLoss'>>('build', { case: testCase, folder });
  return { testCase, folder, ...losses };
}

function peerOracle(peer: Server, caseFolder: string): Oracle {
  return {
    loss: (model) => peer.call('loss', { case_folder: caseFolder, ...model }),
    lossWithTokens: (model, tokens) => peer.call('loss_with_tokens', { case_folder: caseFolder, tokens, ...model }),
    checkRounding: (folder, exact, dtypes) => peer.call('check_rounding', { folder, exact, dtypes }),
  };
}
