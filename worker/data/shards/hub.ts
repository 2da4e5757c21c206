import { existsSync, readFileSync } from 'node:fs';
import { homedir } from 'node:os';
import { join } from 'node:path';
import { ProgramError } from '../../program/program-error.ts';

type Env = Readonly<Record<string, string | undefined>>;
type Headers = { authorization?: string };

export function huggingFaceHome(env: Env): string {
  return env['HF_HOME'] || join(env['XDG_CACHE_HOME'] || join(env['HOME'] || homedir(), '.cache'), 'huggingface');
}

/**
 * The endpoint of the Hugging Face Hub, without a trailing slash, and the headers for it.
 * @throws ProgramError with `code` if `HF_ENDPOINT` or the token is invalid
 */
export function hubAccess(env: Env, code: ProgramError['code']): { url: string; headers: Headers } {
  const tokenFile = join(huggingFaceHome(env), 'token');
  const token = (env['HF_TOKEN'] ?? (existsSync(tokenFile) ? readFileSync(tokenFile, 'utf8') : '')).trim();
  const url = URL.parse(env['HF_ENDPOINT'] || 'https://huggingface.co');
  if (url === null || !/^https?:$/.test(url.protocol) || url.search + url.hash !== '')
    throw new ProgramError(code, 'HF_ENDPOINT is invalid; write https://HOST, and percent-encode a password');
  if (/[^!-~]/.test(token)) {
    const problem = 'the Hugging Face token has a line break, a space or another invalid character';
    throw new ProgramError(code, `${problem}; correct HF_TOKEN or ${tokenFile}`);
  }
  return { url: url.href.replace(/\/$/, ''), headers: token === '' ? {} : { authorization: `Bearer ${token}` } };
}

/** Resolves `hf://datasets/OWNER/NAME[@REVISION]/FILE`, the syntax of huggingface_hub's `HfFileSystem`. */
export function datasetFile(location: string, env: Env): { url: URL; headers: Headers } {
  const pattern = /^hf:\/\/datasets\/(\w[\w.-]*\/\w[\w.-]*)(?:@(refs\/\w+\/\w+|\w[\w.-]*))?\/([^*?]+\.\w+)$/;
  const [, repository, revision = 'main', file = ''] = pattern.exec(location) ?? [];
  const parts = file.split('/');
  if (repository === undefined || parts.some((part) => /^\.{0,2}$/.test(part))) {
    const advice = 'write hf://datasets/OWNER/NAME[@REVISION]/FILE, and a range such as {00..15} instead of a glob';
    throw new ProgramError('badBatch', `${location} is not a file of a dataset; ${advice}`);
  }
  const { url, headers } = hubAccess(env, 'badBatch');
  const path = [revision, ...parts].map(encodeURIComponent).join('/');
  return { url: new URL(`${url}/datasets/${repository}/resolve/${path}`), headers };
}
