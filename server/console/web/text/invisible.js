// Controls, bidirectional overrides and other characters without a glyph, except for the joiners inside an emoji.
const INVISIBLE =
  /((?:(?!(?<=[\p{Extended_Pictographic}\p{Emoji_Modifier}]\ufe0f?)(?:\ufe0f|\u200d))[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{DI}])+)/u;

/** @type {Record<string, string>} */
const SHORT = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };

/** @param {string} character */
function spell(character) {
  const hex = (character.codePointAt(0) ?? 0).toString(16);
  return SHORT[character] ?? (character < "\x80" ? `\\x${hex.padStart(2, "0")}` : `\\u{${hex}}`);
}

/** Splits text so that the parts at odd indexes are its invisible characters, spelled out. @param {string} text */
export function splitInvisible(text) {
  return text.split(INVISIBLE).map((part, index) => (index % 2 ? Array.from(part, spell).join("") : part));
}

/** For places that take no elements, such as titles. @param {string} text */
export function spellInvisible(text) {
  return splitInvisible(text).join("");
}
