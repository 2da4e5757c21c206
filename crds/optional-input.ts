import { readdirSync, readFileSync } from 'node:fs';

function attempt<T>(operation: () => T, fallback: T): T {
  try {
    return operation();
  } catch {
    return fallback;
  }
}

export const readOptional = (file: string): string => attempt(() => readFileSync(file, 'utf8'), '');

export const listOptional = (directory: string): string[] => attempt(() => readdirSync(directory), []);

export const parseOptional = (text: string): unknown => attempt(() => JSON.parse(text), undefined);
