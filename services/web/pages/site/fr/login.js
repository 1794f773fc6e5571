// The French strings of the login page. Translated by a model.

export default {
  "Log in": "Se connecter",
  "Logging in requires HTTPS or localhost. Start the node with --https.": "La connexion nécessite HTTPS ou localhost. Démarrez le nœud avec --https.",
  "The secret key never leaves this tab. Operators can get the first key with ": "La clé secrète ne quitte pas cet onglet. Les opérateurs obtiennent la première clé avec ",
};
