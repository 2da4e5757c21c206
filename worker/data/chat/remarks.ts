/** What a summary says about the rows that were not simply read as they are written. Each follows a number of rows. */
export const remarks = {
  /** Most popular datasets have a few pairs that prefer neither answer. */
  equalAnswers: 'left out because chosen equals rejected',
  blankAnswer: 'left out because the answer is blank',
  emptyAnswer: 'with an empty answer',
  emptyText: 'with an empty text',
  /** The prompt or the answer may have been meant as a chat. The job warns of such rows. */
  messagesAsText: 'with a string that looks like messages',
  messagesInJson: 'with messages in strings of JSON',
  stringsAsChat: 'with strings that get chatTemplate',
  templatedStrings: 'with strings that already have the chat template',
  wrappedResult: "with a tool's result that already has the template's tags",
  rawOutput: 'with reasoning that has no opening tag',
  context: 'with the column context as the input',
};

export const reasoningRemark = (column: string) => `with the column ${column} as the reasoning`;

/** The rows with these remarks have no tokens, although nothing marks them as not trained. */
export const leavingOut = [remarks.equalAnswers, remarks.blankAnswer];
