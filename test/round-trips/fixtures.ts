import { cpSync, existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';
import { buildCase } from './generator.ts';
import { type BuiltCase, type Oracle, runJob } from './round-trip.ts';
import { peerServer, type Server } from './servers.ts';

const fixturesFolder = join(import.meta.dirname, 'fixtures');

/** The cases that run without Python. A change of random-case.ts draws other cases for these numbers. */
const fixtureCases: Record<string, [seed: number, index: number]> = {
  'trl-chat-template': [2, 71],
  'experts-and-saved-tables': [2, 78],
  'adapted-vision-tower': [1, 12],
  'model-and-adapter-in-one-folder': [1, 33],
};

export const fixtureNames = () => readdirSync(fixturesFolder);

/** Copies the inputs of each fixture case into the repository, with the peers' losses. */
export async function writeFixtures(print: (line: string) => void): Promise<void> {
  const root = mkdtempSync(join(tmpdir(), 'hayate-round-trips-'));
  await using peer = peerServer(root);
  rmSync(fixturesFolder, { recursive: true, force: true });
  for (const [name, [seed, index]] of Object.entries(fixtureCases)) {
    const { folder, ...recorded } = await buildCase(peer, seed, index, join(root, name), print);
    nameBase(folder, 'base');
    const isNeeded = (file: string) => !['README.md', 'training_args.bin'].includes(basename(file));
    cpSync(folder, join(fixturesFolder, name), { recursive: true, filter: isNeeded });
    writeFileSync(join(fixturesFolder, name, 'case.json'), `${JSON.stringify(recorded, null, 2)}\n`);
    print(`${name}: ${JSON.stringify(recorded.testCase)}`);
  }
  rmSync(root, { recursive: true });
}

/** Copies a fixture to a new folder in `root`. */
export function copyFixture(name: string, root: string): BuiltCase {
  const folder = join(root, name);
  cpSync(join(fixturesFolder, name), folder, { recursive: true });
  nameBase(folder, join(folder, 'base'));
  return { ...JSON.parse(readFileSync(join(folder, 'case.json'), 'utf8')), folder };
}

/** An adapter names its base by an absolute path, which changes when its case is copied. */
function nameBase(caseFolder: string, base: string): void {
  const file = join(caseFolder, 'adapter/adapter_config.json');
  if (!existsSync(file)) return;
  const config = { ...JSON.parse(readFileSync(file, 'utf8')), base_model_name_or_path: base };
  writeFileSync(file, `${JSON.stringify(config, null, 2)}\n`);
}

/**
 * Has Hayate evaluate its own exports. This finds what an export loses. Only the peers find a mistake that the loader
 * shares with the export, a changed vision tower, and wrong rounding.
 */
export function reloadingOracle(hayate: Server, caseFolder: string): Oracle {
  let jobs = 0;
  return {
    loss: async ({ folder: model }) => {
      const name = `${basename(caseFolder)}-reload-${jobs++}`;
      return (await runJob(hayate, { folder: caseFolder, name, steps: 0, parameters: { model } })).finalLoss;
    },
    lossWithTokens: async () => null,
  };
}
