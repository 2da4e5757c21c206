import { readdirSync, readFileSync } from 'node:fs';

function attempt<T>(operation: () => T, fallback: T): T {
  try {
    return operation();
  } catch {
    return fallback;
  }
}

/** The text of a file, or '' if it is absent or unreadable. */
export const readOptional = (file: string): string => attempt(() => readFileSync(file, 'utf8'), '');

/** Lists the names in a directory. Returns an empty list if the directory is absent or unreadable. */
export const listOptional = (directory: string): string[] => attempt(() => readdirSync(directory), []);

/** The value of a JSON text, or undefined if it is not JSON. */
export const parseOptional = (text: string): unknown => attempt(() => JSON.parse(text), undefined);
