// The French strings of a user's first page. Translated by a model.

export default {
  "Drop a folder, and it is online. Then add your own domain.":
    "Déposez un dossier, et il est en ligne. Ajoutez ensuite votre propre domaine.",
  "Files": "Fichiers",
  "Files that others share with you or your groups appear here.": "Les fichiers partagés avec vous ou vos groupes apparaissent ici.",
  "Hello, {}": "Bonjour, {}",
  "My applications": "Mes applications",
  "My sites": "Mes sites",
  "No web address": "Pas d’adresse web",
  "Private until you share them": "Privés tant que vous ne les partagez pas",
  "Publish a site": "Publier un site",
  "Shared with me": "Partagés avec moi",
  "Show all": "Tout afficher",
  "Welcome, {}": "Bienvenue, {}",
  "Your applications, files and websites, on machines that your community runs.":
    "Vos applications, vos fichiers et vos sites web, sur les machines de votre collectif.",
  "Your storage": "Votre espace",
  "Your storage is almost full. Delete files or snapshots, empty the trash, or ask your operator for a larger quota.":
    "Votre espace est presque plein. Supprimez des fichiers ou des instantanés, videz la corbeille, ou demandez un quota plus grand à votre opérateur.",
  "of {} used": "utilisés sur {}",
  "used, with no limit": "utilisés, sans limite",
};
