// The French strings of the sharing of a bucket. Translated by a model.

export default {
  "A group": "Un groupe",
  "A user": "Un utilisateur",
  "Anyone on the internet will be able to read all files in this bucket.":
    "N’importe qui sur Internet pourra lire tous les fichiers de ce bucket.",
  "Applications and links that use this key lose their access to the bucket at once.":
    "Les applications et les liens qui utilisent cette clé perdent aussitôt leur accès au bucket.",
  "Change": "Modifier",
  "For applications, and for people without an account.": "Pour les applications et les personnes sans compte.",
  "Group": "Groupe",
  "Laptop": "Portable",
  "Make private": "Rendre privé",
  "Make public": "Rendre public",
  "New key": "Nouvelle clé",
  "Owner": "Propriétaire",
  "People and groups": "Personnes et groupes",
  "Permissions": "Droits",
  "Permissions of {}": "Droits de {}",
  "Public access": "Accès public",
  "Remove {}": "Retirer {}",
  "Revoke": "Révoquer",
  "Revoke “{}”": "Révoquer « {} »",
  "Share": "Partager",
  "Share with": "Partager avec",
  "Share “{}”": "Partager « {} »",
  "The bucket's policy allows no public access.": "La politique du bucket n’autorise aucun accès public.",
  "The bucket's policy lets anyone on the internet access files.":
    "La politique du bucket permet à n’importe qui sur Internet d’accéder à des fichiers.",
  "The key is limited to this bucket.": "La clé est limitée à ce bucket.",
  "Their access ends at once, unless a group or the policy also grants it.":
    "Son accès prend fin aussitôt, sauf si un groupe ou la politique l’accorde aussi.",
  "They see this bucket when they log in.": "Ils voient ce bucket quand ils se connectent.",
  "Visitors can no longer open the site.": "Les visiteurs ne pourront plus ouvrir le site.",
  "While the site has a login, only its groups can visit it.": "Tant que le site exige une connexion, seuls ses groupes peuvent le visiter.",
  "While the site has a password, visitors need it.": "Tant que le site a un mot de passe, les visiteurs en ont besoin.",
};
