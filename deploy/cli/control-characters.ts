import { isErasure } from './progress/screen.ts';

/** Matches the control characters, except for tabs and line endings. */
const controlCharacters = /(?![\t\n]|\r\n)\p{Cc}/gu;

/** The escapes are those of JSON, so a line of `--json` keeps its value. */
const escaped = (character: string) => `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`;

/**
 * Makes `stream` spell out the control characters in all that is written to it. Messages quote rows, names of files and
 * other text from strangers, whose escape sequences could otherwise rewrite the screen or set the clipboard.
 */
export function escapeControlCharacters(stream: Pick<NodeJS.WritableStream, 'write'>): void {
  const write = stream.write.bind(stream) as (...parameters: unknown[]) => boolean;
  stream.write = (chunk: string | Uint8Array, ...rest: unknown[]) => {
    const text = typeof chunk === 'string' ? chunk : Buffer.from(chunk).toString();
    const printable = isErasure(chunk) ? text : text.replaceAll(controlCharacters, escaped);
    return write(printable === text ? chunk : printable, ...rest);
  };
}
