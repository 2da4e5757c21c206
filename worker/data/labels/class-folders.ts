import { join } from 'node:path';
import { ProgramError, textOf } from '../../errors/program-error.ts';
import { namesHeldOutSplit, refuseSplitsAsClasses } from '../files/named-splits.ts';
import { classesLine, classNamed, refuseAlikeClasses } from './class-names.ts';
import { fitsHead } from './label-readings.ts';
import { evaluatedClasses, namesAll, refuseLostHead, type SavedTask, type Task, type TaskRequest } from './task.ts';

/* Decides which subdirectories of a folder of images are its classes. */

/** What a folder of images looks like. Its two functions read the directories that a rule asks about. */
export interface ClassFolder {
  path: string;
  /** The same for every way to write `path`. */
  id: string;
  /** The subdirectories, without that of `validationData`. */
  names: string[];
  /** A file from which the `imagefolder` loader of `datasets` would take the labels. */
  labelFile: string | undefined;
  subdirectoriesOf: (name: string) => string[];
  /** Returns the directories that hold the images of `classes`, and the classes whose directory has no image. */
  contentsOf: (classes: readonly string[]) => { directories: string[]; emptyClasses: string[] };
}

type Request = Pick<TaskRequest, 'classes' | 'head' | 'trainsHead' | 'isResumed'>;

/** If the base model's head names every class, that head is kept. Throws ProgramError. */
export function planFolderTask(folder: ClassFolder, request: Request, saved: SavedTask | undefined): Task {
  const outputs = request.classes ?? classesOfFolder(folder, request, saved);
  return { problemType: 'single_label_classification', reading: 'class', outputs };
}

function classesOfFolder(folder: ClassFolder, request: Request, saved: SavedTask | undefined): string[] {
  const { path, names: found } = folder;
  const { names: known } = request.head;
  if (!request.trainsHead && known.length > 0) return evaluatedClasses(known, { found, declared: [] }, path);
  if (saved !== undefined && namesAll(saved.outputs, found)) return saved.outputs;
  refuseOtherDirectories(folder);
  refuseAlikeClasses(found, path, [known]);
  if (fitsHead(request.head, found, false)) return known;
  refuseLostHead({ ...request, where: path }, found, found, false);
  return found;
}

const refusal = (problem: string, advice: string) => new ProgramError('badData', `${problem}; ${advice}`);

/** Throws ProgramError if the subdirectories are probably not classes. */
function refuseOtherDirectories({ path, names, labelFile, subdirectoriesOf }: ClassFolder): void {
  refuseSplitsAsClasses(path, names);
  const asClass = (name: string) =>
    `${join(path, name)} is named like evaluation data, but would be trained as a class`;
  // A class may well be named `valid`, but then it does not have the other classes as subdirectories.
  const hasClasses = (name: string) => subdirectoriesOf(name).some((each) => names.includes(each));
  const heldOut = names.find((name) => namesHeldOutSplit(name) && hasClasses(name));
  if (heldOut !== undefined)
    throw refusal(asClass(heldOut), `set validationData: ${join(path, heldOut)}, or list the classes in classes`);
  // Competitions put their unlabelled images directly into `test`. Beside one other class, such as `control`, it
  // is a class.
  const unlabelled = names.find((name) => namesHeldOutSplit(name) && /test/i.test(name));
  if (unlabelled !== undefined && names.length > 2) {
    const others = names.filter((name) => name !== unlabelled);
    const advice = `to leave it out, set ${classesLine(others)}; to train it, set ${classesLine(names)}`;
    throw refusal(asClass(unlabelled), advice);
  }
  if (labelFile !== undefined) {
    const problem = `${path} has a ${labelFile}, but Hayate takes an image's class only from its subdirectory`;
    throw refusal(problem, 'give each class a subdirectory, and list these in classes');
  }
  if (names.length >= 2) return;
  const problem = `${path} needs one subdirectory per class, and has ${names.length === 0 ? 'none' : `only ${names[0]}`}`;
  throw refusal(problem, 'set data to the folder that has the subdirectories of the classes');
}

interface FolderUse {
  classes: readonly string[];
  areClassesGiven: boolean;
  isValidation: boolean;
  isTrained: boolean;
}

/**
 * Returns what the job must warn of when it reads these classes from the folder.
 * @throws ProgramError if the folder does not fit the classes
 */
export function doubtsAboutFolder(folder: ClassFolder, use: FolderUse): string[] {
  const { path, names } = folder;
  const { classes, areClassesGiven, isValidation } = use;
  const unread = names.filter((name) => classNamed(name, classes) === undefined);
  if (unread.length === names.length) refuseSplitsAsClasses(path, names);
  if (isValidation && !areClassesGiven && unread.length > 0)
    throw refusal(
      `${path} has classes that the training data lacks: ${unread.join(', ')}`,
      'remove them or set classes',
    );
  if (!isValidation) {
    const { directories, emptyClasses } = folder.contentsOf(classes);
    if (use.isTrained) refuseHeldOutDirectories(path, directories);
    if (!areClassesGiven && emptyClasses.length > 0)
      throw refusal(`${path} has no images in ${emptyClasses.join(', ')}`, 'remove these directories or set classes');
  }
  if (unread.length === 0) return [];
  return [`the subdirectories ${textOf(unread)} are not read; list them in classes, or remove them`];
}

/** Throws ProgramError if some of a class's images are in a directory such as `cat/test`. */
function refuseHeldOutDirectories(path: string, directories: readonly string[]): void {
  const heldOut = directories.filter((directory) => directory.split('/').slice(1).some(namesHeldOutSplit));
  if (heldOut.length === 0 || heldOut.length === directories.length) return;
  throw refusal(
    `${join(path, heldOut[0]!)} is named like evaluation data, but would be trained`,
    'move such images to a folder of classes for validationData, or to train on them, rename their folders',
  );
}
