import{d as o}from"/assets/chunk-IU7NTZOA.js";import"/assets/chunk-QNIR3UEE.js";import"/assets/chunk-RBSPWTYR.js";import"/assets/chunk-5N4RPMK7.js";export{o as CommitDialog};
