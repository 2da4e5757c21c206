import { mkdir } from 'node:fs/promises';
import path from 'node:path';
import type { FinalReport } from '@hayate/crds/worker-config.ts';
import { disk, storageError } from '../../checkpoint/directory.ts';
import { writeWhole } from '../../checkpoint/file.ts';

/** Writes `reports/<rank>.json` under `directory`, whole or not at all. Throws StorageError. */
export async function writeReport(directory: string, report: FinalReport): Promise<string> {
  const folder = path.join(directory, 'reports');
  const file = path.join(folder, `${report.rank}.json`);
  try {
    await mkdir(folder, { recursive: true });
    await writeWhole(file, [Buffer.from(`${JSON.stringify(report, null, 2)}\n`)], 'report', disk);
  } catch (cause) {
    throw storageError(folder, `write the report of rank ${report.rank}`, cause);
  }
  return file;
}
