import { ProgramError } from '../../errors/program-error.ts';

/* In a file with semicolons, a comma is decimal. A point may be decimal too, or separate thousands. */

/** An example of each way in which a file with semicolons writes a point in the numbers of one column. */
export interface NumberSpellings {
  file: string;
  column: string;
  /** A number such as `1.250`, whose point may separate thousands. */
  unclear?: string;
  /** A number such as `2.5` or `0.125`, whose point can only be decimal. */
  decimal?: string;
}

/** Replaces the decimal comma in a row's cell, and notes in `spellings` how a point was written. */
export function convertNumber(row: Record<string, string>, spellings: NumberSpellings): void {
  const cell = row[spellings.column]?.trim() ?? '';
  if (!/^[-+]?\d+[.,]\d+(e[-+]?\d+)?$/i.test(cell)) return;
  if (cell.includes(',')) row[spellings.column] = cell.replace(',', '.');
  else if (/^[-+]?[1-9]\d{0,2}\.\d{3}$/.test(cell)) spellings.unclear = cell;
  else spellings.decimal = cell;
}

/** Whether a point may separate thousands, because no other number of its column shows otherwise. */
export const isUnclear = ({ unclear, decimal }: NumberSpellings) => unclear !== undefined && decimal === undefined;

/** Throws ProgramError if a column {@link isUnclear}. */
export function refuseUnclearNumbers(all: readonly NumberSpellings[]): void {
  const found = all.find(isUnclear);
  if (found === undefined) return;
  const problem = `column ${found.column} of ${found.file} has ${found.unclear}, whose point may separate thousands or decimals`;
  const advice = 'save the file with no separator for thousands, and with a comma for decimals';
  throw new ProgramError('badData', `${problem}; ${advice}`);
}
