// The French strings of share links, and of the export and erasure of a user. Translated by a model.

export default {
  "Anyone who has one of these links can read its file or folder, without an account.":
    "Toute personne qui a l’un de ces liens peut lire son fichier ou son dossier, sans compte.",
  "Anyone with the link can read all files in this folder, including those that are added later.":
    "Toute personne qui a le lien peut lire tous les fichiers de ce dossier, y compris ceux ajoutés plus tard.",
  "Anyone with the link can read the file until the link expires or your key is deleted.":
    "Quiconque a le lien peut lire le fichier, jusqu’à l’expiration du lien ou la suppression de votre clé.",
  "Anyone with the link can read this file, including later changes.":
    "Toute personne qui a le lien peut lire ce fichier, y compris ses modifications ultérieures.",
  "Ask the sender for a new one.": "Demandez-en un nouveau à la personne qui l’a envoyé.",
  "Copy it now: it is not shown again. You can revoke it under Links.": "Copiez-le maintenant : il ne sera plus affiché. Vous pouvez le révoquer dans Liens.",
  "Created": "Création",
  "Download": "Télécharger",
  "Download all": "Tout télécharger",
  "Download {}": "Télécharger {}",
  "Erase": "Effacer",
  "Erase with all data": "Effacer avec ses données",
  "Erase {}": "Effacer {}",
  "Expires": "Expiration",
  "Expires after": "Durée de validité",
  "Export my data": "Exporter mes données",
  "Files": "Fichiers",
  "It has expired, was revoked, or is incomplete": "Il a expiré, a été révoqué ou est incomplet",
  "It has locked files, so it stays, and the user stays suspended.":
    "Il contient des fichiers verrouillés : il est conservé, et l’utilisateur reste suspendu.",
  "It may have been moved or deleted.": "Il a peut-être été déplacé ou supprimé.",
  "Last use": "Dernière utilisation",
  "Link": "Lien",
  "Never": "Jamais",
  "No limit": "Sans limite",
  "No links": "Aucun lien",
  "One day": "Un jour",
  "One hour": "Une heure",
  "One month": "Un mois",
  "One week": "Une semaine",
  "One year": "Un an",
  "Revoke": "Révoquer",
  "Revoke the link to “{}”": "Révoquer le lien vers « {} »",
  "Share link": "Lien de partage",
  "Shared with you": "Partagé avec vous",
  "Shared with you until {}": "Partagé avec vous jusqu’au {}",
  "The link stops working at once. The files stay.": "Le lien cesse aussitôt de fonctionner. Les fichiers sont conservés.",
  "The user could write to: {}.": "L’utilisateur pouvait écrire dans : {}.",
  "These stay: backups, logs, the accounts and data inside applications, and files in the buckets of others.":
    "Sont conservés : les sauvegardes, les journaux, les comptes et les données des applications, et les fichiers dans les buckets des autres.",
  "This deletes the user's login, keys, links and buckets, including older versions and the trash. It cannot be undone.":
    "Cela supprime les identifiants, les clés, les liens et les buckets de l’utilisateur, y compris les anciennes versions et la corbeille. C’est irréversible.",
  "This file is not available": "Ce fichier n’est pas disponible",
  "This folder is empty": "Ce dossier est vide",
  "This link does not work": "Ce lien ne fonctionne pas",
  "Your account and all files that you own, without the trash, older versions and the data inside applications.":
    "Votre compte et tous vos fichiers, sans la corbeille, les anciennes versions ni les données des applications.",
  "Your browser collects the files into a zip archive, or into several if they are large.":
    "Votre navigateur rassemble les fichiers dans une archive zip, ou dans plusieurs s’ils sont volumineux.",
  "Your data": "Vos données",
  "a site": "un site",
  "functions": "des fonctions",
  "shared with {}": "partagé avec {}",
  "snapshots": "des instantanés",
  "{} file": "{} fichier",
  "{} files": "{} fichiers",
  "“Share link” in the menu of a file or a folder creates one.": "« Lien de partage », dans le menu d’un fichier ou d’un dossier, en crée un.",
  "Until all nodes are upgraded, a link also ends with your session.": "Tant que tous les nœuds ne sont pas à niveau, un lien prend aussi fin avec votre session.",
};
