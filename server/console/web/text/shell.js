/** Quotes a word for a POSIX shell. @param {string} word */
export function quote(word) {
  return /^[\w%+,./:@-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}
