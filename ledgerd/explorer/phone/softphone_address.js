// Completes the address of a softphone as people type it. The node decides whether calls can reach it.

/**
 * Return the address to register.
 * @param {string} text
 * @param {string} number the user's, as +442071838750
 */
export function completeSoftphoneAddress(text, number) {
  const address = text
    .replace(/\p{Cf}/gu, "")
    .trim()
    .replace(/^<(.*)>$/, "$1")
    .replace(/^(?:sip:|(?!sips:))/i, "sip:")
    .replace(/;transport=\w+$/i, (transport) => transport.toLowerCase());
  // A number without a transport stands for a browser, which is called over TCP.
  return address.startsWith(`sip:${number}@`) && !address.includes(";") ? `${address};transport=udp` : address;
}
